package chaos

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// Outage is a period during which the metadata store is unavailable.
type Outage struct {
	Name       string // used in the report
	Stop       func() error
	Start      func() error
	Faults     []Fault // injected during the outage
	Duration   time.Duration
	RestartAll bool // after the faults, kill and restart all nodes at once; requests will fail
}

// rejectTimeout limits how long a node may take to reject a topology change.
const rejectTimeout = 20 * time.Second

// RunOutages is like Run, but stops and restarts the external metadata store at o.Etcd.
func RunOutages(ctx context.Context, o Options, outages []Outage) (*Report, error) {
	return o.run(ctx, func(ctx context.Context, r *run) error {
		for _, outage := range outages {
			if err := r.outage(ctx, outage); err != nil {
				return fmt.Errorf("metadata %s: %w", outage.Name, err)
			}
			r.quietPeriod(ctx, time.Second)
		}
		return nil
	})
}

// outage stops the metadata store, injects faults, and starts the store again.
func (r *run) outage(ctx context.Context, o Outage) error {
	w := Window{Kind: "metadata " + o.Name, From: time.Since(r.load.start)}
	w.Name = w.Kind
	ends := time.Now().Add(o.Duration)
	if err := o.Stop(); err != nil {
		return err
	}
	err := r.duringOutage(ctx, o, ends)
	if err = errors.Join(err, o.Start()); err != nil {
		return err
	}
	w.To = time.Since(r.load.start)
	r.report.Windows = append(r.report.Windows, w)
	start := time.Now()
	if err := r.waitFor(ctx, r.metadataReachable); err != nil {
		return fmt.Errorf("reconnect after the outage: %w", err)
	}
	r.Logf("all nodes reconnected %.1f s after the metadata store came back", time.Since(start).Seconds())
	return nil
}

// duringOutage runs the checks and faults of an outage while the metadata store is down.
func (r *run) duringOutage(ctx context.Context, o Outage, ends time.Time) error {
	if err := r.expectChangeRejected(ctx, 0); err != nil {
		return err
	}
	if err := r.expectJoinRejected(ctx); err != nil {
		return err
	}
	for _, f := range o.Faults {
		if err := r.fault(ctx, f, f.String()+", no metadata"); err != nil {
			return err
		}
		r.quietPeriod(ctx, f.Quiet)
	}
	if o.RestartAll { // each node must recover from its cached topology
		if err := r.killAll(ctx, "all nodes killed, no metadata"); err != nil {
			return err
		}
	}
	sleep(ctx, time.Until(ends))
	if o.Duration == 0 {
		return nil
	}
	return r.expectChangeRejected(ctx, len(r.cluster.nodes)-1)
}

// expectChangeRejected checks that a node rejects a topology change, and records its message.
func (r *run) expectChangeRejected(ctx context.Context, node int) error {
	ctx, cancel := context.WithTimeout(ctx, rejectTimeout)
	defer cancel()
	n := r.cluster.nodes[node]
	_, _, err := n.commit(ctx, &api.Change{Kind: "weight", Node: "n1", Weight: 2})
	if status.Code(err) != codes.Unavailable || ctx.Err() != nil {
		return fmt.Errorf("%s should reject a topology change with UNAVAILABLE, but returned: %v", n.name, err)
	}
	r.recordRejection(status.Convert(err).Message())
	return nil
}

func (r *run) recordRejection(message string) {
	if !slices.Contains(r.report.Rejections, message) {
		r.report.Rejections = append(r.report.Rejections, message)
	}
}

// expectJoinRejected checks that a new node exits instead of joining, and records its last log
// line.
func (r *run) expectJoinRejected(ctx context.Context) error {
	err := r.cluster.add(ctx)
	last := len(r.cluster.nodes) - 1
	n := r.cluster.nodes[last]
	r.cluster.nodes = r.cluster.nodes[:last]
	if err == nil {
		n.server.Kill()
		return errors.Join(fmt.Errorf("%s joined the cluster while the metadata store was down", n.name), n.conn.Close())
	}
	if n.server.State() != proc.Exited {
		return err
	}
	message := n.server.LogTail()
	r.recordRejection(strings.TrimSpace(message[strings.LastIndexByte(message, '\n')+1:]))
	return nil
}

// metadataReachable returns a message for each node that cannot reach the metadata store.
func (r *run) metadataReachable(ctx context.Context) (missing []string) {
	for _, n := range r.cluster.nodes {
		if status, err := n.status(ctx); err != nil || status.Metadata != "reachable" {
			missing = append(missing, fmt.Sprintf("%s: %s %v", n.name, status.GetMetadata(), err))
		}
	}
	return missing
}
