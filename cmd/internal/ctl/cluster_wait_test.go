package ctl

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// statusWith returns the status of a cluster whose members have the given IDs.
func statusWith(epoch uint64, ids ...uint64) *api.StatusResponse {
	s := &api.StatusResponse{Ring: &api.RingResponse{Epoch: epoch, Replicas: 3}}
	for _, id := range ids {
		m := &api.Member{Id: id, Name: fmt.Sprintf("n%d", id)}
		s.Ring.Members, s.Members = append(s.Ring.Members, m), append(s.Members, &api.MemberState{Member: m, State: "up"})
	}
	return s
}

// during adds a change to s.
func during(s *api.StatusResponse, id, stage string, next ...uint64) *api.StatusResponse {
	s.Ring.Stage, s.Ring.Next, s.Transition = stage, statusWith(0, next...).Ring.Members, &api.TransitionStatus{Id: id, Stage: stage}
	return s
}

func TestChangeOutcome(t *testing.T) {
	type statuses = []*api.StatusResponse
	streaming, following := during(statusWith(6, 1, 2), "p", "stream", 1, 2, 3), during(statusWith(13, 1, 2, 3), "q", "stream", 1)
	torn, withJoiner := during(statusWith(6, 1, 2), "p", "stream", 1, 2, 3), during(statusWith(6, 1, 2), "p", "stream", 1, 2)
	moreReplicas := statusWith(12, 1, 2)
	torn.Transition, withJoiner.Members, moreReplicas.Ring.Replicas = nil, statusWith(0, 1, 2, 3).Members, 5
	for name, test := range map[string]struct {
		seen statuses // only the last one may end the wait
		want changeState
	}{
		"complete":               {statuses{streaming, statusWith(12, 3, 2, 1)}, changeCompleted},
		"complete before a poll": {statuses{statusWith(12, 1, 2, 3)}, changeCompleted},
		"aborted":                {statuses{streaming, statusWith(7, 1, 2)}, changeAborted},
		"aborted before a poll":  {statuses{statusWith(6, 1, 2)}, changeAborted},
		"superseded":             {statuses{streaming, statusWith(20, 1)}, changeAborted},
		"older epochs":           {statuses{statusWith(4, 1, 2), streaming, statusWith(4, 1, 2)}, changeUnknown},
		"ended during a status":  {statuses{torn, torn, statusWith(12, 1, 2, 3)}, changeCompleted},
		"another change follows": {statuses{streaming, following, following}, changeCompleted},
		"reverted later":         {statuses{during(statusWith(8, 1, 2), "p", "switch", 1, 2, 3), statusWith(20, 1, 2)}, changeCompleted},
		"replicas":               {statuses{moreReplicas}, changeCompleted},
		"joiner removed":         {statuses{withJoiner, statusWith(12, 1, 2)}, changeCompleted},
	} {
		tracker, state := &changeTracker{id: "p", epoch: 5, last: statusWith(4, 1, 2)}, changeUnknown
		for _, s := range test.seen {
			require.Contains(t, []changeState{changeUnknown, changeRunning}, state, name)
			state = tracker.observe(s)
		}
		require.Equal(t, test.want, state, name)
	}
}

func TestChangeProgress(t *testing.T) {
	s := during(statusWith(6, 1, 2, 3), "p", "stream", 1, 3)
	s.Members[1].State, s.Transition.BytesMoved, s.Transition.BytesPlanned = "down", 1024, 4096
	s.Copies = []*api.Copy{
		{Kind: "stream", BytesPerSecond: 30, SecondsLeft: 90}, {Kind: "stream", BytesPerSecond: 2, SecondsLeft: 5}, {Kind: "heal", BytesPerSecond: 9},
	}
	tracker := &changeTracker{id: "p", last: s}
	require.Equal(t, []string{"n3", "n1", "n2"}, tracker.pollOrder(s.Ring.Members, 1))

	stderr, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
	require.NoError(t, err)
	defer stderr.Close()
	display := &changeDisplay{app: &app{stderr: stderr}}
	for second := range int64(5) {
		display.update(tracker.progress(), "n2: node is down", time.Unix(second, 0))
	}
	const line = "stream: 1.00 KiB of 4.00 KiB, 32 B/s, 1m30s left"
	printed, err := os.ReadFile(stderr.Name())
	require.NoError(t, err)
	require.Equal(t, line+"\n"+line+"; waiting for n2: node is down\n", string(printed))
}
