package sim

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/meta"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// metadata is the simulated metadata store. It has outages, and nodes learn of its changes after a
// delay.
type metadata struct {
	*meta.Memory
	topology *core.Topology // the latest topology
	view     *ring.View     // the view of that topology
	down     bool
}

// metaID is the index of the metadata store in scenario.cut.
const metaID = 0

func (w *world) setMetaDown(away bool) {
	w.meta.down = away
	w.meta.SetDown(away)
}

// change replaces the topology with the result of next, unless that is nil.
func (w *world) change(next func(t *core.Topology) *core.Topology) error {
	t, revision, err := w.meta.Load(context.Background())
	if err != nil {
		return err
	}
	if t = next(t); t == nil {
		return nil
	}
	_, err = w.update(t, revision)
	return err
}

// update stores t if the store is still at revision, and schedules the nodes' notifications.
func (w *world) update(t *core.Topology, revision int64) (int64, error) {
	revision, err := w.meta.Update(context.Background(), t, revision)
	if err != nil {
		return 0, err
	}
	m := &w.meta
	before := m.topology
	if m.topology = t; before != nil && before.Epoch == t.Epoch {
		return revision, nil
	}
	m.view = must(topology.ViewOf(t))
	if w.trace("epoch", t.Epoch, 0); t.Change != nil {
		w.trace("change", t.Epoch, t.Change.Driver, t.Change.Descriptions, t.Change.Stage)
		if t.Change.StageEpoch == t.Epoch {
			w.onStage(t)
		}
	}
	for _, n := range w.nodes {
		n.watchTopology()
	}
	return revision, nil
}

// watchTopology delivers the latest topology to the node after a delay. It mirrors Node.onTopology.
func (n *node) watchTopology() {
	w := n.w
	w.after(w.between(time.Millisecond, w.maxWatchLag), func() {
		p := n.process
		switch {
		case p == nil || p.topology.Epoch >= w.meta.topology.Epoch || p.left:
		case w.meta.down || w.cut[n.id][metaID]:
			n.watchTopology()
		default:
			t := w.meta.topology
			p.do(func() {
				n.cached = t
				p.adopt(t)
			})
		}
	})
}

// onPeerEpoch fetches a peer's topology if the peer's epoch is newer. It mirrors
// Node.syncWithPeers.
func (p *process) onPeerEpoch(from *node, epoch uint64) {
	if epoch <= p.topology.Epoch || p.refreshing {
		return
	}
	p.refreshing = true
	p.after(p.w.between(time.Millisecond, time.Second), func() {
		p.refreshing = false
		if q := from.process; q != nil && !q.paused && !p.w.cut[p.n.id][from.id] && !p.w.cut[from.id][p.n.id] {
			p.adopt(q.topology)
		}
	})
}

// adopt installs a topology. It mirrors Node.setView.
func (p *process) adopt(t *core.Topology) {
	mustNot(p.rebalancer.Adopt(t))
	if p.topology.Epoch < t.Epoch {
		p.topology = t
	}
	p.after(0, p.refreshStageTask)
	if p.isRemoved(p.n.id) && !p.left { // the operator stops a node that has left
		p.left = true
		p.w.trace("left", p.n.id, 0)
		p.after(p.w.between(time.Second, 10*time.Second), func() { p.n.leave() })
	}
}

// isRemoved reports whether a node is absent from this process's topology.
func (p *process) isRemoved(id uint64) bool {
	t := p.topology
	list := slices.Concat(t.Members, t.Joining)
	if t.Change != nil {
		list = append(list, t.Change.Next...)
	}
	return !slices.ContainsFunc(list, func(m core.Member) bool { return m.ID == id })
}

// metaClient is the metadata store as seen by the tasks of one process, over the faulty network.
type metaClient struct{ p *process }

var _ core.MetaStore = metaClient{}

// call runs do on the metadata store. After a timeout, do may or may not have run.
func (m metaClient) call(ctx context.Context, do func() error) (err error) {
	p, w := m.p, m.p.w
	ended := await(ctx, func(answered func()) {
		silent := func() {
			err = errTimeout
			p.after(2*time.Second, answered)
		}
		if w.lost(p.n.id, metaID) {
			silent()
			return
		}
		w.after(w.delay(), func() {
			if err = do(); w.lost(p.n.id, metaID) {
				silent()
				return
			}
			p.after(w.delay(), answered)
		})
	})
	return cmp.Or(ended, err)
}

// Load implements core.MetaStore.
func (m metaClient) Load(ctx context.Context) (t *core.Topology, revision int64, err error) {
	err = m.call(ctx, func() (err error) {
		t, revision, err = m.p.w.meta.Load(context.Background())
		return err
	})
	return t, revision, err
}

// Update implements core.MetaStore.
func (m metaClient) Update(ctx context.Context, t *core.Topology, revision int64) (to int64, err error) {
	err = m.call(ctx, func() (err error) {
		to, err = m.p.w.update(t, revision)
		return err
	})
	return to, err
}

// Watch implements core.MetaStore. It does nothing, because node.watchTopology delivers the
// changes.
func (metaClient) Watch(context.Context, func(*core.Topology, int64)) {}

// Close implements core.MetaStore.
func (metaClient) Close() error { return nil }

// updateTopology mirrors Node.updateTopology.
func (p *process) updateTopology(ctx context.Context, next func(t *core.Topology) *core.Topology) error {
	for {
		t, revision, err := metaClient{p}.Load(ctx)
		if err != nil {
			return err
		}
		to := next(t)
		if _, err = (metaClient{p}).Update(ctx, to, revision); err == nil {
			p.adopt(to)
			return nil
		}
		if !errors.Is(err, core.ErrTopologyChanged) {
			return err
		}
	}
}

// queryStage mirrors Node.queryStage.
func (p *process) queryStage(ctx context.Context, m core.Member, r *api.StageRequest) (answer *api.StageResponse, err error) {
	ended := await(ctx, func(answered func()) {
		p.sendAsync(p.now().Add(2*time.Second), m.ID, "stage", 1, func(q *process, reply func(any, error)) {
			q.onPeerEpoch(p.n, r.Epoch)
			reply(q.rebalancer.Stage(context.Background(), r))
		}, func(reply any, e error) {
			answer, _ = reply.(*api.StageResponse)
			err = e
			answered()
		})
	})
	return answer, cmp.Or(ended, err)
}
