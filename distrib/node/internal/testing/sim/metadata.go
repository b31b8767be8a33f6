package sim

import (
	"context"
	"errors"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// metadata is the simulated metadata store. It has outages, and nodes learn of its changes after a
// delay.
type metadata struct {
	topology  *core.Topology // the latest topology
	revision  int64
	view      *ring.View // the view of that topology
	down      bool
	downUntil time.Duration
	recovered *ring.Ring // the ring that served reads when the last forced recovery began
	isLost    bool       // the store stays down until a forced recovery replaces it
}

func (m *metadata) available() bool { return !m.down && !m.isLost }

// metaID is the index of the metadata store in scenario.cut.
const metaID = 0

// publish stores t and notifies the watchers.
func (w *world) publish(t *core.Topology) {
	m := &w.meta
	before := m.topology
	m.topology = t
	m.revision++
	for _, n := range w.nodes {
		if p := n.running; p != nil {
			p.after(0, func() { sched.Notify(p.metaChanged) })
		}
	}
	if before != nil && before.Epoch == t.Epoch {
		return
	}
	if l := w.large; l != nil {
		m.view = must(l.placements.View(t))
		l.onEpoch(t)
		return
	}
	m.view = must(topology.ViewOf(t))
	if r := t.Reaping; topology.IsReaping(t) && r.Stage == "remove" && len(r.Skipped) > 0 {
		w.stats.SkippingRounds++
	}
	w.trace("epoch", t.Epoch, 0)
	if t.Change != nil {
		w.trace("change", t.Epoch, t.Change.Driver, t.Change.Descriptions, t.Change.Stage)
		if t.Change.StageEpoch == t.Epoch && !w.unobserved {
			w.onStage(t)
		}
	}
}

// metaClient implements server.Metadata for a process, over the faulty network. The store is
// external, so the node has no etcd member.
type metaClient struct {
	p        *process
	revision int64 // of the node's cached topology, or 0 if an earlier process cached it
	stale    error
}

func (m *metaClient) Open(context.Context, string, *core.Topology, bool) error { return nil }
func (m *metaClient) Held() bool                                               { return false }
func (m *metaClient) Release(context.Context) error                            { return nil }
func (m *metaClient) Close() error                                             { return nil }
func (m *metaClient) Cached() *core.Topology                                   { return m.p.n.cached }
func (m *metaClient) Stale() error                                             { return m.stale }
func (m *metaClient) Endpoints() []string                                      { return nil }
func (m *metaClient) HasMember() bool                                          { return false }
func (m *metaClient) Member() core.EtcdMember                                  { return core.EtcdMember{} }
func (m *metaClient) MoveAside(uint64) error                                   { return nil }

func (m *metaClient) Save(t *core.Topology) error {
	if n := m.p.n; n.cached == nil || n.cached.Epoch < t.Epoch {
		n.cached = t
	}
	return nil
}

// Recreate replaces only a store that is lost for good.
func (m *metaClient) Recreate(_ context.Context, t *core.Topology) (int64, error) {
	w := m.p.w
	if !w.meta.isLost {
		return 0, core.ErrMetaDown
	}
	w.meta.isLost, m.stale = false, nil
	w.publishFromNode(t)
	m.cache(w.meta)
	return w.meta.revision, nil
}

// call runs do on the metadata store, and returns the store's contents afterwards. After a timeout,
// do may or may not have run.
func (m *metaClient) call(ctx context.Context, do func() error) (metadata, error) {
	p, w := m.p, m.p.w
	return await(ctx, p, func(deadline time.Time, done func(metadata, error)) {
		c := p.newCall(deadline, typed(done))
		if w.lost(p.n.id, metaID) {
			return
		}
		w.after(w.delay(), func() {
			err := core.ErrMetaDown
			if w.meta.available() {
				err = do()
			}
			if !w.lost(p.n.id, metaID) {
				c.end(w.delay(), w.meta, err)
			}
		})
	})
}

// cache saves a topology on the node's disk, unless a later one is there.
func (m *metaClient) cache(got metadata) {
	if last := m.Cached(); got.revision > m.revision && (last == nil || last.Epoch <= got.topology.Epoch) {
		m.p.n.cached, m.revision = got.topology, got.revision
	}
}

// Load falls back to the cached topology if the store does not answer.
func (m *metaClient) Load(ctx context.Context) (*core.Topology, int64, error) {
	got, err := m.call(ctx, func() error { return nil })
	m.stale = err
	switch {
	case err == nil:
		m.cache(got)
		m.p.hasLoaded = true
		return got.topology, got.revision, nil
	case m.Cached() == nil:
		return nil, 0, err
	}
	return m.Cached(), m.revision, nil
}

// Update also enforces two decisions of the operator. A removed node does not join again, and no
// reaping round starts after the load has ended, until reapEverything allows it.
func (m *metaClient) Update(ctx context.Context, t *core.Topology, revision int64) (int64, error) {
	w := m.p.w
	got, err := m.call(ctx, func() error {
		switch now := w.meta.topology; {
		case revision != w.meta.revision:
			return core.ErrTopologyChanged
		case t.NextID == now.NextID+1 && t.Restore == nil && now.NextID != m.p.n.id,
			w.healing && !w.reapsAgain && topology.IsReaping(t) && !topology.IsReaping(now):
			return errors.New("the operator forbids this change")
		}
		w.publishFromNode(t)
		return nil
	})
	return got.revision, err
}

func (m *metaClient) Watch(ctx context.Context, changed func(*core.Topology, int64)) {
	p, w, s := m.p, m.p.w, scheduler{m.p}
	for sched.Sleep(ctx, s, w.between(time.Millisecond, w.maxWatchLag)) == nil {
		if !w.meta.available() || w.cut[p.n.id][metaID] {
			continue
		}
		m.cache(w.meta)
		m.stale = nil // in production, a probe in package node does this
		changed(w.meta.topology, w.meta.revision)
		_ = s.Wait(ctx, p.metaChanged, sched.Forever) // the loop checks ctx
	}
}
