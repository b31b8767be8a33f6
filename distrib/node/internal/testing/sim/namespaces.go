package sim

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// This file drops and recreates one namespace again and again, while requests use its name. A drop
// reaches the nodes at different times, so the usual checks of a history do not apply. Instead,
// each key is written once, and these rules are checked:
//
//   - A request never uses a generation of the namespace that had a successor when it began.
//   - A write that is acknowledged before its generation is dropped has been stored.
//   - In the end, no disk has a key of a dropped generation.

// reusesNamespace reports whether a seed runs this workload. It excludes the seeds with backups,
// because a restore does not create the namespace.
func reusesNamespace(seed uint64) bool { return seed%6 == 2 }

const reusedName = "reused"

// namespaceReuse is the state of the workload.
type namespaceReuse struct {
	w       *world
	current *core.Namespace // the latest generation that has been published
	writes  map[string]*reusedWrite
}

// reusedWrite is the only write of a key.
type reusedWrite struct {
	generation uint64   // the current one when the write began
	storedAs   [][]byte // the stored keys, one for each generation in which a disk has had it
}

func (w *world) startNamespaceReuse() {
	w.reuse = &namespaceReuse{w: w, writes: map[string]*reusedWrite{}}
	w.expect("namespaces", "write after a reuse of the name")
	w.reuse.dropOrCreate()
	w.reuse.sendRequests()
}

// published returns the namespace in the latest topology, or nil.
func (r *namespaceReuse) published() *core.Namespace {
	ns, _ := r.w.meta.topology.Namespaces.Find(reusedName) // it may be dropped
	return ns
}

// dropOrCreate runs kvctl namespace on random nodes. The calls may overlap, and may fail.
func (r *namespaceReuse) dropOrCreate() {
	w := r.w
	w.after(w.upTo(0, 300*time.Millisecond, time.Second, 3*time.Second), func() {
		if w.loadStopped() {
			return
		}
		call := r.create
		if r.published() != nil {
			call = r.drop
		}
		w.callNode(w.victim(), call, func(error) {})
		r.dropOrCreate()
	})
}

func (r *namespaceReuse) create(ctx context.Context, p *process) error {
	settings := distrib.Namespace{Name: reusedName, Promote: distrib.PromoteOnDemand, Ordered: r.w.chance(300)}
	return p.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		created, exists, err := t.NewNamespace(settings)
		if exists || err != nil {
			return nil
		}
		return t.WithNamespace(created)
	})
}

func (r *namespaceReuse) drop(ctx context.Context, p *process) error {
	err := p.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		next, _ := t.WithoutNamespace(reusedName) // nil if a delayed call has dropped it
		return next
	})
	if err == nil {
		p.ConfirmDrops(ctx)
	}
	return err
}

// sendRequests writes new keys and reads earlier ones through random nodes, until the load ends.
func (r *namespaceReuse) sendRequests() {
	w := r.w
	w.after(w.between(0, 200*time.Millisecond), func() {
		if w.loadStopped() {
			return
		}
		if ns := r.published(); ns != nil {
			r.current = ns
		}
		level := &api.Level{Consistency: []api.Consistency{api.Consistency_ONE, api.Consistency_QUORUM, api.Consistency_LINEARIZABLE}[w.rng.IntN(3)]}
		switch p := w.victim().process; {
		case p == nil || r.current == nil:
		case len(r.writes) > 0 && w.chance(500):
			r.read(p, fmt.Sprint(w.rng.IntN(len(r.writes))), level)
		default:
			r.write(p, fmt.Sprint(len(r.writes)), level)
		}
		r.sendRequests()
	})
}

func (r *namespaceReuse) write(p *process, key string, level *api.Level) {
	w, ns := r.w, r.current
	x := &reusedWrite{generation: ns.Generation}
	r.writes[key] = x
	token := ring.TokenOf(ns.Stored([]byte(key)))
	i, _ := slices.BinarySearchFunc(w.tokens, token, ring.Token.Compare)
	w.tokens = slices.Insert(w.tokens, i, token)
	put := &api.PutRequest{Namespace: reusedName, Key: []byte(key), Value: []byte(key), Level: level}
	r.send(p, &api.SessionRequest{Op: &api.SessionRequest_Put{Put: put}}, func(response *api.SessionResponse) {
		if response.GetPut() == nil || w.meta.topology.NamespaceDrops > ns.Generation {
			return
		}
		if ns.Generation > 0 {
			w.count("namespaces", "write after a reuse of the name")
		}
		if !x.isStoredSince(ns.Generation) {
			w.history.violation(w, "%s acknowledged key %s, which no disk has had in generation %d of its namespace", p.n.name(), key, ns.Generation)
		}
	})
}

func (r *namespaceReuse) read(p *process, key string, level *api.Level) {
	generation := r.current.Generation
	get := &api.GetRequest{Namespace: reusedName, Key: []byte(key), Level: level}
	r.send(p, &api.SessionRequest{Op: &api.SessionRequest_Get{Get: get}}, func(response *api.SessionResponse) {
		if len(response.GetGet().GetSiblings()) > 0 && !r.writes[key].isStoredSince(generation) {
			r.w.history.violation(r.w, "%s returned key %s of a dropped namespace after generation %d was created", p.n.name(), key, generation)
		}
	})
}

func (r *namespaceReuse) send(p *process, q *api.SessionRequest, done func(*api.SessionResponse)) {
	const timeout = time.Second
	p.after(r.w.delay(), func() {
		r.w.trace("reuse request", p.n.id, 0, q)
		cancel := p.Service.Start(&deadlineContext{context.Background(), p, p.monotonic().Add(timeout)}, q, done)
		p.after(timeout, func() { cancel(context.DeadlineExceeded) })
	})
}

func (x *reusedWrite) isStoredSince(generation uint64) bool {
	return slices.ContainsFunc(x.storedAs, func(stored []byte) bool { return !isOfEarlierGeneration(stored, generation) })
}

// isOfEarlierGeneration reports whether a stored key is in a generation before the given one.
func isOfEarlierGeneration(stored []byte, generation uint64) bool {
	for earlier := range generation {
		if _, ok := (&core.Namespace{Name: reusedName, Generation: earlier}).Cut(stored); ok {
			return true
		}
	}
	return false
}

// isReusedKey reports whether a stored key belongs to this workload.
func isReusedKey(stored []byte) bool {
	namespace, _ := core.SplitStored(stored)
	return namespace == reusedName
}

// onStore is called when node n stores a record, a register or a hint for a key of this workload.
func (r *namespaceReuse) onStore(n *node, stored []byte) {
	_, key := core.SplitStored(stored)
	x := r.writes[string(key)]
	if slices.ContainsFunc(x.storedAs, func(known []byte) bool { return slices.Equal(known, stored) }) {
		return
	}
	x.storedAs = append(x.storedAs, slices.Clone(stored))
	if isOfEarlierGeneration(stored, x.generation) {
		r.w.history.violation(r.w, "%s stored %q, although generation %d of the namespace existed before that write", n.name(), stored, x.generation)
	}
}

// checkReclaimed checks that the keys of the dropped generations disappear from all disks.
func (r *namespaceReuse) checkReclaimed() {
	var dropped [][]byte
	for i := range len(r.writes) {
		dropped = append(dropped, r.writes[fmt.Sprint(i)].storedAs...)
	}
	r.w.awaitReclaimed(slices.DeleteFunc(dropped, func(stored []byte) bool {
		_, exists := r.published().Cut(stored)
		return exists
	}))
}

// awaitReclaimed checks that keys of a dropped namespace disappear from all disks.
func (w *world) awaitReclaimed(keys [][]byte) {
	leftover := func(n *node) bool {
		return slices.ContainsFunc(keys, func(key []byte) bool { return len(n.everything(n.store, key)) > 0 })
	}
	for end := w.now + time.Minute; w.now < end && slices.ContainsFunc(w.presentNodes(), leftover); {
		w.run(w.now + 500*time.Millisecond)
	}
	if i := slices.IndexFunc(w.presentNodes(), leftover); i >= 0 {
		w.history.violation(w, "%s keeps keys of a dropped namespace", w.presentNodes()[i].name())
	}
}
