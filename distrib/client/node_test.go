package client

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestSimplifyRPCError(t *testing.T) {
	const (
		cause = "dial tcp 10.0.0.2:7800: connect: connection refused"
		dial  = `connection error: desc = "transport: Error while dialing: ` + cause + `"`
		call  = "rpc error: code = Unavailable desc = " + dial
	)
	for _, c := range []struct{ message, want string }{
		{"no such plan", "no such plan"},
		{dial, cause},
		{"last connection error: " + dial, cause},
		{"start these nodes: n2: " + call + "; n3: " + call, "start these nodes: n2: " + cause + "; n3: " + cause},
	} {
		require.EqualError(t, SimplifyRPCError(status.Error(codes.Unavailable, c.message)), c.want)
	}
}
