package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

func TestRedact(t *testing.T) {
	s := &api.StatusResponse{
		Problems:   []*api.Problem{{Kind: string(health.DiskLow), Detail: "1 MiB"}},
		Members:    []*api.MemberState{{Reason: "key secret"}},
		Transition: &api.TransitionStatus{Waiting: []string{"n1: copy: key secret"}},
	}
	for _, kind := range []health.Kind{health.PartitionOversized, health.ChangeBlocked, health.Corruption, "of_a_later_release"} {
		s.Problems = append(s.Problems, &api.Problem{Kind: string(kind), Detail: "key secret"})
	}
	Redact(s)
	require.NotContains(t, s.String(), "secret")
	require.Equal(t, "1 MiB", s.Problems[0].Detail)
	require.Equal(t, []string{"n1: " + health.Redacted}, s.Transition.Waiting)
}
