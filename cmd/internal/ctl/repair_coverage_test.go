package ctl

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
)

type fixedRing struct {
	api.ClusterClient
	ring *api.RingResponse
}

func (f fixedRing) Ring(context.Context, *api.RingRequest, ...grpc.CallOption) (*api.RingResponse, error) {
	return f.ring, nil
}

func TestRepairCoverage(t *testing.T) {
	n1, n2 := &api.Member{Id: 1, Name: "n1"}, &api.Member{Id: 2, Name: "n2"}
	two, three := []*api.Member{n1, n2}, []*api.Member{n1, n2, {Id: 3, Name: "n3"}}
	steady := &api.RingResponse{Members: two}
	cleanUp := &api.RingResponse{Members: two, Next: three, Stage: "clean-up"}
	for name, tc := range map[string]struct {
		onN1, onN2 *api.RingResponse
		covered    bool
	}{
		"a restart":            {steady, &api.RingResponse{Epoch: 9, Members: []*api.Member{n1, {Id: 2, Name: "n2", Incarnation: 5}}}, true},
		"an unfinished join":   {steady, &api.RingResponse{Members: two, Next: three, Stage: "stream"}, true},
		"a finished join":      {steady, &api.RingResponse{Members: three}, false},
		"a new weight":         {steady, &api.RingResponse{Members: []*api.Member{n1, {Id: 2, Name: "n2", Weight: 0.5}}}, false},
		"an owner is left out": {cleanUp, cleanUp, false},
	} {
		var v repairCoverage
		require.NoError(t, v.observe(t.Context(), fixedRing{ring: tc.onN1}, "n1"))
		require.NoError(t, v.observe(t.Context(), fixedRing{ring: tc.onN2}, "n2"))
		require.Equal(t, tc.covered, v.err() == nil, name)
	}
}
