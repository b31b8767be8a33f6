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

// metadata is the store of the topology, which is away at times. Of what changes there nodes hear late.
type metadata struct {
	*meta.Memory
	topology *core.Topology // the last one
	view     *ring.View     // by that
	away     bool
}

// store is the place of the metadata in world.cut.
const store = 0

func (w *world) setAway(away bool) {
	w.meta.away = away
	w.meta.SetDown(away)
}

// change replaces the topology by what next makes of it; nil: nothing is to change.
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

// update replaces the topology of a revision. Nodes hear of it by and by.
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
			w.stage(t)
		}
	}
	for _, n := range w.nodes {
		n.hear()
	}
	return revision, nil
}

// hear has a node learn of the last topology, as node.watched does.
func (n *node) hear() {
	w := n.w
	w.after(w.between(time.Millisecond, w.lag), func() {
		p := n.process
		switch {
		case p == nil || p.topology.Epoch >= w.meta.topology.Epoch || p.left:
		case w.meta.away || w.cut[n.id][store]:
			n.hear()
		default:
			t := w.meta.topology
			p.do(func() {
				n.cached = t
				p.adopt(t)
			})
		}
	})
}

// saw takes the epoch of another node: where that is higher, it is asked for its topology, as node.meet does.
func (p *process) saw(from *node, epoch uint64) {
	if epoch <= p.topology.Epoch || p.asking {
		return
	}
	p.asking = true
	p.after(p.w.between(time.Millisecond, time.Second), func() {
		p.asking = false
		if q := from.process; q != nil && !q.paused && !p.w.cut[p.n.id][from.id] && !p.w.cut[from.id][p.n.id] {
			p.adopt(q.topology)
		}
	})
}

// adopt takes a topology on, as node.setView does.
func (p *process) adopt(t *core.Topology) {
	mustNot(p.mover.Adopt(t))
	if p.topology.Epoch < t.Epoch {
		p.topology = t
	}
	p.after(0, p.work)
	if p.gone(p.n.id) && !p.left { // its operator stops it
		p.left = true
		p.w.trace("left", p.n.id, 0)
		p.after(p.w.between(time.Second, 10*time.Second), func() { p.n.leave() })
	}
}

// gone reports whether a node is not of the cluster, as the process has it.
func (p *process) gone(id uint64) bool {
	t := p.topology
	list := slices.Concat(t.Members, t.Joining)
	if t.Change != nil {
		list = append(list, t.Change.Next...)
	}
	return !slices.ContainsFunc(list, func(m core.Member) bool { return m.ID == id })
}

// fromMeta is the metadata as tasks of a process reach it.
type fromMeta struct{ p *process }

var _ core.MetaStore = fromMeta{}

// reach has the metadata do something. Where no answer comes that may have been done.
func (m fromMeta) reach(ctx context.Context, do func() error) (err error) {
	p, w := m.p, m.p.w
	ended := await(ctx, func(answered func()) {
		silent := func() {
			err = errSilent
			p.after(2*time.Second, answered)
		}
		if w.lost(p.n.id, store) {
			silent()
			return
		}
		w.after(w.delay(), func() {
			if err = do(); w.lost(p.n.id, store) {
				silent()
				return
			}
			p.after(w.delay(), answered)
		})
	})
	return cmp.Or(ended, err)
}

// Load implements core.MetaStore.
func (m fromMeta) Load(ctx context.Context) (t *core.Topology, revision int64, err error) {
	err = m.reach(ctx, func() (err error) {
		t, revision, err = m.p.w.meta.Load(context.Background())
		return err
	})
	return t, revision, err
}

// Update implements core.MetaStore.
func (m fromMeta) Update(ctx context.Context, t *core.Topology, revision int64) (to int64, err error) {
	err = m.reach(ctx, func() (err error) {
		to, err = m.p.w.update(t, revision)
		return err
	})
	return to, err
}

// Watch implements core.MetaStore: node.hear does.
func (fromMeta) Watch(context.Context, func(*core.Topology, int64)) {}

// Close implements core.MetaStore.
func (fromMeta) Close() error { return nil }

// change is node.change.
func (p *process) change(ctx context.Context, next func(t *core.Topology) *core.Topology) error {
	for {
		t, revision, err := fromMeta{p}.Load(ctx)
		if err != nil {
			return err
		}
		to := next(t)
		if _, err = (fromMeta{p}).Update(ctx, to, revision); err == nil {
			p.adopt(to)
			return nil
		}
		if !errors.Is(err, core.ErrTopologyChanged) {
			return err
		}
	}
}

// askStage is node.askStage.
func (p *process) askStage(ctx context.Context, m core.Member, r *api.StageRequest) (answer *api.StageResponse, err error) {
	ended := await(ctx, func(answered func()) {
		p.askLater(p.now().Add(2*time.Second), m.ID, "stage", 1, func(q *process, tell func(any, error)) {
			q.saw(p.n, r.Epoch)
			tell(q.mover.Stage(context.Background(), r))
		}, func(reply any, e error) {
			answer, _ = reply.(*api.StageResponse)
			err = e
			answered()
		})
	})
	return answer, cmp.Or(ended, err)
}
