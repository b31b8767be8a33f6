package observe

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestErrorLogOmitsProbes(t *testing.T) {
	for cause, logged := range map[string]bool{
		"EOF": false,
		"read tcp 10.0.0.1:7801->10.0.0.9:4711: read: connection reset by peer": false,
		"remote error: tls: bad certificate":                                    true,
	} {
		var out strings.Builder
		fmt.Fprintln(errorLog{slog.New(slog.NewTextHandler(&out, nil))}, "http: TLS handshake error from 10.0.0.9:4711:", cause)
		require.Equal(t, logged, out.Len() > 0, cause)
	}
}
