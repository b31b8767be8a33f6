package sim

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

// weight of nodes: so low that a node has few tokens, and rings are quickly made.
const weight = ring.MinWeight

// found makes the topology with which a run begins: of so many members.
func (w *world) found(members int) {
	t := topology.Bootstrap("c", nil, ring.DefaultReplicas, nil, w.add().member())
	for range members - 1 {
		t = topology.AddNode(t, w.add().member())
	}
	t.Members, t.Joining = append(t.Members, t.Joining...), nil
	must(w.update(t, 0))
}

func (n *node) member() core.Member {
	return core.Member{ID: n.id, Name: n.name(), Weight: weight}
}

// operate has an operator change who is in the cluster, again and again until the load ends.
func (w *world) operate() {
	w.after(w.between(50*time.Millisecond, 2*time.Second), func() {
		if w.healing {
			return
		}
		if !w.meta.away {
			w.plan()
		}
		w.operate()
	})
}

// plan has a node join, begins a change, or seldom aborts the one under way.
func (w *world) plan() {
	t := w.meta.topology
	if t.Change != nil {
		if next, err := topology.Abort(t, t.Change.ID); err == nil && w.chance(20) {
			w.stats.Aborted++
			mustNot(w.change(func(*core.Topology) *core.Topology { return next }))
		}
		return
	}
	if len(t.Members)+len(t.Joining) < 7 && int(t.NextID) == len(w.nodes)+1 {
		w.add().start() // one of the next plans takes it in
	}
	wishes, dead := w.wishes(t), w.dead()
	if dead != nil {
		wishes = []topology.Change{{Kind: topology.Leave, Node: dead.name()}}
	}
	p, err := topology.NewPlan(t, wishes, func(id uint64) bool { return dead != nil && dead.id == id })
	if err != nil {
		return
	}
	if dead != nil {
		dead.out = t.Epoch + 1
		w.stats.Dead++
	}
	owner := t.Members[w.rng.IntN(len(t.Members))].ID
	w.stats.Changes++
	mustNot(w.change(func(*core.Topology) *core.Topology { return p.Commit(owner) }))
}

// dead is a member that is to be taken out without its help, since it seems to be down. What only it has is lost, so all others must be
// whole, and have synced what they hold.
func (w *world) dead() *node {
	if w.sync != core.SyncNow || len(w.meta.topology.Members) <= ring.DefaultReplicas {
		return nil
	}
	var down *node
	for _, m := range w.meta.topology.Members {
		switch n := w.nodes[m.ID-1]; {
		case n.whole() && !w.cut[n.id][store]:
		case down != nil:
			return nil
		default:
			down = n
		}
	}
	return down
}

// wishes are up to three changes that are made at once.
func (w *world) wishes(t *core.Topology) (list []topology.Change) {
	members, joining := slices.Clone(t.Members), slices.Clone(t.Joining)
	one := func(list *[]core.Member) string {
		i := w.rng.IntN(len(*list))
		name := (*list)[i].Name
		*list = slices.Delete(*list, i, i+1)
		return name
	}
	stay := len(members)
	for range 1 + w.rng.IntN(3) {
		switch n := w.rng.IntN(9); {
		case len(members) == 0:
		case len(joining) > 0 && n < 4:
			list = append(list, topology.Change{Kind: topology.Join, Node: one(&joining)})
			stay++
		case len(joining) > 0 && n < 6:
			list = append(list, topology.Change{Kind: topology.Replace, Node: one(&members), Replacement: one(&joining)})
		case stay > ring.DefaultReplicas && n < 8:
			list = append(list, topology.Change{Kind: topology.Leave, Node: one(&members)})
			stay--
		default:
			list = append(list, topology.Change{Kind: topology.Weight, Node: one(&members), Weight: weight * float64(1+w.rng.IntN(2))})
		}
	}
	return list
}

// work has the mover do the node's part in a change, as its Run does.
func (p *process) work() {
	part := p.mover.TaskID()
	if part == p.part {
		return
	}
	p.working.stop()
	p.part, p.idle = part, false
	p.carryOut(part)
}

// carryOut does a part until that is done, or there is another.
func (p *process) carryOut(part string) {
	if part != p.part || part != p.mover.TaskID() {
		return
	}
	if cleans(part) {
		p.handing.stop()
	}
	var err error
	p.working = p.begin(func(ctx context.Context) { err = p.mover.RunTask(ctx) }, func() {
		if p.idle = err == nil; !p.idle {
			p.w.trace("waits", p.n.id, 0, part, err)
			p.after(p.w.between(100*time.Millisecond, time.Second), func() { p.carryOut(part) })
		}
	})
}

// cleans reports whether a part is that of the last stage, in which the mover of a node that leaves hands over what that keeps for others:
// hint.Drain lets one in at a time.
func cleans(part string) bool { return strings.HasSuffix(part, string(core.StageCleanUp)) }

// drive has the mover bring changes from stage to stage, as its Run does.
func (p *process) drive() {
	if p.topology.Change == nil {
		p.after(250*time.Millisecond, p.drive)
		return
	}
	p.begin(func(ctx context.Context) {
		if err := p.mover.DriveChange(ctx); err != nil {
			p.w.trace("not driven", p.n.id, 0, err)
		}
	}, func() {
		p.work()
		p.after(250*time.Millisecond, p.drive)
	})
}

// stretches are those of a topology in which a key lies.
func (w *world) stretches(t *core.Topology) (list []ring.Segment) {
	if list, ok := w.held[t.Epoch]; ok {
		return list
	}
	for _, s := range must(topology.ViewOf(t)).ReadRing().Segments() {
		if slices.ContainsFunc(w.tokens, func(t ring.Token) bool { return s.First.Compare(t) <= 0 && t.Compare(s.Last) <= 0 }) {
			list = append(list, s)
		}
	}
	w.held[t.Epoch] = list
	return list
}
