package topology

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
)

// Plan implements the Plan RPC of api.ClusterServer. It returns the data movement that the
// requested changes would cause, without starting them.
func (m *Rebalancer) Plan(ctx context.Context, r *api.PlanRequest) (*api.PlanResponse, error) {
	t, _, err := m.load(ctx)
	if err != nil {
		return nil, err
	}
	var changes []Change
	for _, c := range r.Changes {
		changes = append(changes, Change{Kind: Kind(c.Kind), Node: c.Node, Replacement: c.Replacement, Weight: c.Weight, Replicas: int(c.Replicas)})
	}
	p, err := NewPlan(t, changes, m.down)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	if err := m.checkRemoved(ctx, t, changes); err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	if err := m.checkDead(ctx, p); err != nil {
		return nil, err
	}
	sizes, err := m.sizes(ctx, p)
	if err != nil {
		return nil, status.Errorf(codes.Unavailable, "plan: %v", err)
	}
	moves, bytes, seconds := p.measure(sizes, m.measureRate(ctx, p.gains))
	m.mu.Lock()
	m.planSizes.add(p, bytes)
	m.mu.Unlock()
	resp := &api.PlanResponse{Id: p.ID, Epoch: p.Epoch, Bytes: uint64(bytes), Ranges: uint64(len(p.gains)), Seconds: seconds, Notes: p.Notes}
	for _, v := range moves {
		resp.Moves = append(resp.Moves, &api.PlannedMove{From: v.From, To: v.To, Ranges: uint64(v.Ranges), Bytes: uint64(v.Bytes)})
	}
	return resp, nil
}

// checkRemoved returns an error if a node that the changes remove does not answer, but is not
// considered down. The change would not remove it as dead, and would wait for it forever.
func (m *Rebalancer) checkRemoved(ctx context.Context, t *core.Topology, changes []Change) error {
	for _, n := range t.Members {
		isRemoved := slices.ContainsFunc(changes, func(c Change) bool { return c.Node == n.Name && (c.Kind == Leave || c.Kind == Replace) })
		if !isRemoved || m.down(n.ID) {
			continue
		}
		if r := m.collectReports(ctx, t, []core.Member{n})[n.ID]; r.Epoch == 0 {
			return fmt.Errorf("plan: %s does not answer, but is not considered down yet; try again in a few seconds", n.Name)
		}
	}
	return nil
}

// checkDead returns a gRPC status error if p could not finish without the dead nodes that it
// removes.
func (m *Rebalancer) checkDead(ctx context.Context, p *Plan) error {
	if err := m.opts.Node.CanRemoveDead(ctx, p.dead); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	return nil
}

// load reads the latest topology and its revision from the metadata store. Its errors are gRPC
// status errors.
func (m *Rebalancer) load(ctx context.Context) (*core.Topology, int64, error) {
	t, revision, err := m.opts.Meta.Load(ctx)
	if err == nil && t == nil {
		err = errors.New("no topology is stored yet")
	}
	if err != nil {
		return nil, 0, metaStatus(err)
	}
	return t, revision, nil
}

// metaStatus converts an error from the metadata store to a gRPC status error.
func metaStatus(err error) error {
	switch {
	case errors.Is(err, core.ErrTopologyChanged):
		return status.Error(codes.Aborted, "the topology was changed concurrently; plan again")
	case errors.Is(err, core.ErrMetaDown):
		return status.Error(codes.Unavailable, err.Error()+"; if its members are lost for good, run kvctl cluster recover")
	}
	return status.Error(codes.Unavailable, fmt.Sprintf("metadata store: %v", err))
}

const (
	// probeTime is the time for which a plan reads from the ranges that it would move.
	probeTime = 300 * time.Millisecond
	// changePasses is the number of passes of a change over the data that it moves. It reads the
	// data, writes it, and reads it again for the comparisons.
	changePasses = 3
)

// measureRate returns the bytes per second at which a change would move its ranges under the
// current load. It times the reading of some of their pages. The result is at most Pacer.Rate.
func (m *Rebalancer) measureRate(ctx context.Context, gains []rangeGain) int64 {
	began := m.opts.Scheduler.Now()
	bytes := 0
	elapsed := func() time.Duration { return m.opts.Scheduler.Now().Sub(began) }
	for i := 0; i < len(gains) && elapsed() < probeTime; i++ {
		g := gains[i]
		page, _ := m.opts.Transport.Keys(ctx, g.From[0], new(antientropy.CopyRequest(g.First, g.Last))) // a failure only lowers the rate
		bytes += core.PageBytes(page.Entries)
	}
	if bytes == 0 || elapsed() == 0 {
		return m.opts.Pacer.Rate
	}
	return max(1, min(m.opts.Pacer.Rate, int64(float64(bytes)/elapsed().Seconds()/changePasses)))
}

// sizes returns the size in bytes of each range in p.gains.
func (m *Rebalancer) sizes(ctx context.Context, p *Plan) ([]int64, error) {
	sizes := make([]int64, len(p.gains))
	g, ctx := sched.NewGroup(ctx, m.opts.Scheduler, 2*transfer.Concurrency)
	for i, gain := range p.gains {
		g.Go(func() (err error) {
			sizes[i], err = m.sizeOf(ctx, gain)
			return err
		})
	}
	return sizes, g.Wait()
}

// sizeOf returns the size of a range according to the first old owner that responds.
func (m *Rebalancer) sizeOf(ctx context.Context, g rangeGain) (bytes int64, _ error) {
	var errs []error
	for _, node := range g.From {
		hashes, err := m.opts.Transport.RangeHashes(ctx, node, &core.RangeHashesRequest{First: g.First, Last: g.Last, Count: 1})
		if err == nil {
			for _, h := range hashes {
				bytes += h.Bytes
			}
			return bytes, nil
		}
		errs = append(errs, fmt.Errorf("get size of range %016x-%016x from %s: %w", g.First, g.Last, nameOf(m.topology(), node), err))
	}
	return 0, errors.Join(errs...)
}

// Commit implements the Commit RPC of api.ClusterServer. It starts the change described by a plan
// ID. Committing the change that is already in progress succeeds and has no effect.
func (m *Rebalancer) Commit(ctx context.Context, r *api.CommitRequest) (*api.CommitResponse, error) {
	t, revision, err := m.load(ctx)
	if err != nil {
		return nil, err
	}
	if t.Change != nil && t.Change.ID == r.Id { // a retry
		return &api.CommitResponse{Epoch: t.Epoch}, nil
	}
	p, err := planFromID(t, r.Id, m.down)
	if err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	if err := m.checkDead(ctx, p); err != nil {
		return nil, err
	}
	m.mu.Lock()
	bytes, known := m.planSizes.bytes[p.ID]
	m.mu.Unlock()
	if known {
		p.bytes = bytes
	} else {
		sizes, err := m.sizes(ctx, p)
		if err != nil {
			return nil, status.Errorf(codes.Unavailable, "commit: %v", err)
		}
		p.measure(sizes, m.opts.Pacer.Rate)
	}
	return m.publish(ctx, p.Commit(m.opts.Self), revision)
}

// AutoJoin commits the join of this node if WillAutoJoin is true and all members are up. It aborts
// such a join while the joining node is down, because the writes of a one-node cluster would wait
// for that node. The caller must repeat the call periodically.
func (m *Rebalancer) AutoJoin(ctx context.Context) error {
	t := m.topology()
	if m.isStalledAutoJoin(t) {
		return m.abortAutoJoin(ctx)
	}
	isDown := func(n core.Member) bool { return m.down(n.ID) }
	if t.Change != nil || !WillAutoJoin(t, m.opts.Self) || !m.opts.Node.Rebuilt() || slices.ContainsFunc(t.Members, isDown) {
		return nil
	}
	p, err := NewPlan(t, []Change{{Kind: Join, Node: nameOf(t, m.opts.Self)}}, m.down)
	if err == nil {
		_, err = m.Commit(ctx, &api.CommitRequest{Id: p.ID})
	}
	return err
}

// isStalledAutoJoin reports whether t has an automatic join that can be aborted, and whose node is
// down.
func (m *Rebalancer) isStalledAutoJoin(t *core.Topology) bool {
	c := t.Change
	return c != nil && !c.Forced && !readsSwitched(c) && len(c.Descriptions) == 1 &&
		slices.ContainsFunc(c.Next, func(n core.Member) bool { return WillAutoJoin(t, n.ID) && m.down(n.ID) })
}

func (m *Rebalancer) abortAutoJoin(ctx context.Context) error {
	t, revision, err := m.load(ctx)
	if err != nil || !m.isStalledAutoJoin(t) {
		return err
	}
	next, err := Abort(t, t.Change.ID)
	if err != nil {
		return err
	}
	next.Joining = t.Joining // the node joins again when it returns
	_, err = m.publish(ctx, next, revision)
	return err
}

// publish stores t if the metadata store is still at revision, and then adopts it.
func (m *Rebalancer) publish(ctx context.Context, t *core.Topology, revision int64) (*api.CommitResponse, error) {
	if _, err := m.opts.Meta.Update(ctx, t, revision); err != nil {
		return nil, metaStatus(err)
	}
	if err := m.Adopt(t); err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	return &api.CommitResponse{Epoch: t.Epoch}, nil
}

// Abort implements the Abort RPC of api.ClusterServer. It cancels the change in progress. If the
// topology changes meanwhile, as it does when the driver starts a stage, Abort tries again.
func (m *Rebalancer) Abort(ctx context.Context, r *api.AbortRequest) (*api.AbortResponse, error) {
	for {
		t, revision, err := m.load(ctx)
		if err != nil {
			return nil, err
		}
		next, err := Abort(t, r.Id)
		if err != nil {
			return nil, status.Error(codes.FailedPrecondition, err.Error())
		}
		c, err := m.publish(ctx, next, revision)
		if err == nil {
			return &api.AbortResponse{Epoch: c.Epoch}, nil
		}
		if status.Code(err) != codes.Aborted || ctx.Err() != nil {
			return nil, err
		}
	}
}

// Status returns the progress of the current topology change, or nil if there is none. It queries
// all participants.
func (m *Rebalancer) Status(ctx context.Context) *api.TransitionStatus {
	h := m.views.current.Load()
	if h == nil || h.topology.Change == nil {
		return nil
	}
	t, c := h.topology, h.topology.Change
	s := &api.TransitionStatus{
		Id:           c.ID,
		Stage:        string(c.Stage),
		Owner:        nameOf(t, c.Driver),
		Changes:      slices.Clone(c.Descriptions),
		BytesPlanned: uint64(c.Bytes),
	}
	reports := m.collectReports(ctx, t, participants(t))
	for _, r := range reports {
		if r.Change == c.ID {
			s.BytesMoved += uint64(r.Bytes)
			s.KeysMoved += uint64(r.Keys)
		}
	}
	roles, err := h.roles()
	if err != nil {
		s.Waiting = []string{err.Error()}
		return s
	}
	_, waiting := stepChange(t, roles, reports)
	if copying := !readsSwitched(c) && hasTask(c); copying && len(waiting) > 0 {
		for _, n := range participants(t) { // the stage does not wait for an old owner, but its ranges do
			if r := reports[n.ID]; r.Skippable && roles.sources[n.ID] && !roles.required(c, n.ID) {
				waiting = append(waiting, blocker{n.Name, r.Problem})
			}
		}
	}
	for _, w := range waiting {
		s.Waiting = append(s.Waiting, w.String())
	}
	return s
}
