package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
)

// convergeTimeout is how long nodes may take until they hold the same.
const convergeTimeout = 5 * time.Minute

// pollInterval is how often nodes are asked.
const pollInterval = 50 * time.Millisecond

// recovery is what happened after the load of a step with chaos, from when those servers are started again that are not running.
type recovery struct {
	AllUp         time.Duration `json:"all_up_ns"`       // until each node took all others for up, and none was being refilled
	Drained       time.Duration `json:"drained_ns"`      // until no node kept a hint
	Converged     time.Duration `json:"converged_ns"`    // until no range was left to compare either
	PeakHintBytes uint64        `json:"peak_hint_bytes"` // bytes kept, all nodes together, at the most that was seen
	Lost          int64         `json:"lost"`            // keys of which afterwards an acknowledged version was not there
	Siblings      int64         `json:"siblings"`        // keys that afterwards have several values
}

// backlog is what nodes say of what they owe each other.
type backlog struct {
	down       int // pairs of nodes, one of which does not take the other for up, and nodes that do not answer
	rebuilding int // nodes that are being refilled from the others, so that their reads do not count
	hints      uint64
	dirty      uint64 // slots
}

// awaitConvergence polls nodes, some of which may be down yet, until they owe each other nothing.
func awaitConvergence(ctx context.Context, addrs []string, r *recovery) error {
	ctx, cancel := context.WithTimeout(ctx, convergeTimeout)
	defer cancel()
	start := time.Now()
	var nodes []api.ClusterClient
	for _, addr := range addrs {
		conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: pollInterval, MaxDelay: pollInterval}, MinConnectTimeout: time.Second}))
		if err != nil {
			return err
		}
		defer conn.Close()
		nodes = append(nodes, api.NewClusterClient(conn))
	}
	var last backlog
	for {
		now, err := pollBacklog(ctx, nodes)
		if ctx.Err() == nil {
			last = now
		}
		took := time.Since(start)
		r.PeakHintBytes = max(r.PeakHintBytes, now.hints)
		if r.AllUp == 0 && now.down+now.rebuilding == 0 {
			r.AllUp = took
		}
		if r.Drained == 0 && now.down+now.rebuilding == 0 && now.hints == 0 {
			r.Drained = took
		}
		if now == (backlog{}) {
			r.Converged = took
			return nil
		}
		select {
		case <-time.After(pollInterval):
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return fmt.Errorf("the nodes have not converged in %s: %d pairs do not see each other, %d are being refilled, %d bytes of hints, %d ranges to compare (%v)",
					convergeTimeout, last.down, last.rebuilding, last.hints, last.dirty, err)
			}
			return context.Cause(ctx)
		}
	}
}

// pollBacklog sums up what nodes say; err is why one of them says nothing.
func pollBacklog(ctx context.Context, nodes []api.ClusterClient) (s backlog, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for _, n := range nodes {
		status, failed := n.Status(ctx, &api.StatusRequest{})
		if failed != nil {
			s.down, err = s.down+1, failed
			continue
		}
		for _, m := range status.GetMembers() {
			switch {
			case m.GetState() != "up":
				s.down++
			case m.GetReason() != "" && m.GetMember().GetId() == status.GetSelf().GetId():
				s.rebuilding++
			}
		}
		for _, h := range status.GetHints() {
			s.hints += h.GetBytes()
		}
		s.dirty += status.GetDirtySlots()
	}
	return s, err
}
