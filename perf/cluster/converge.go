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

// convergeTimeout limits the wait for the nodes to converge.
const convergeTimeout = time.Hour

// The time between status requests grows from pollInterval to maxPollInterval, because they cost
// the nodes CPU time. It is 1/pollDivisor of the wait so far.
const pollInterval, maxPollInterval, pollDivisor = 50 * time.Millisecond, time.Second, 20

// recovery describes how the servers recovered after a step with faults. Times are measured from
// the end of the load, when the remaining faults are healed.
type recovery struct {
	// Until all nodes saw each other as up and none was rebuilding.
	AllUp         time.Duration `json:"all_up_ns"`
	Drained       time.Duration `json:"drained_ns"`      // until, in addition, all hints were delivered
	Converged     time.Duration `json:"converged_ns"`    // until, in addition, no range awaited repair
	PeakHintBytes uint64        `json:"peak_hint_bytes"` // largest total size of hints that was observed
	// Verified means that all keys were read afterwards. Otherwise the fields below are 0.
	Verified bool `json:"verified"`
	// Keys whose last acknowledged version could not be read back.
	Lost     int64 `json:"lost"`
	Siblings int64 `json:"siblings"` // keys that ended up with siblings
}

// backlog summarizes the work that remains before the nodes have converged.
type backlog struct {
	down       int // peers not seen as up, summed over all nodes, plus unresponsive nodes
	rebuilding int // nodes that cannot serve reads until they are rebuilt from their peers
	changing   int // nodes that know of a topology change or a running copy
	hints      uint64
	dirty      uint64 // token ranges that await repair
}

// awaitConvergence polls the nodes until their backlog is empty, and records the timings in r. Some
// nodes may still be down when it is called.
func awaitConvergence(ctx context.Context, addrs []string, r *recovery) error {
	ctx, cancel := context.WithTimeout(ctx, convergeTimeout)
	defer cancel()
	start := time.Now()
	var nodes []api.ClusterClient
	for _, addr := range addrs {
		conn, err := api.Dial(addr, insecure.NewCredentials(),
			grpc.WithConnectParams(grpc.ConnectParams{
				Backoff:           backoff.Config{BaseDelay: pollInterval, MaxDelay: pollInterval},
				MinConnectTimeout: time.Second,
			}))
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
		case <-time.After(min(max(took/pollDivisor, pollInterval), maxPollInterval)):
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return fmt.Errorf("the nodes did not converge within %s: %d peers are not seen as up, "+
					"%d nodes are rebuilding, %d report a change or a copy, %d bytes of hints and %d ranges to repair remain (last error: %v)",
					convergeTimeout, last.down, last.rebuilding, last.changing, last.hints, last.dirty, err)
			}
			return context.Cause(ctx)
		}
	}
}

// pollBacklog sums the backlog of all nodes. err is the error of the last node that failed to
// respond.
func pollBacklog(ctx context.Context, nodes []api.ClusterClient) (s backlog, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for _, n := range nodes {
		status, failed := n.Status(ctx, &api.StatusRequest{})
		if failed != nil {
			s.down++
			err = failed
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
		if status.GetRing().GetStage() != "" || len(status.GetCopies()) > 0 {
			s.changing++
		}
		s.dirty += status.GetDirtySlots()
	}
	return s, err
}
