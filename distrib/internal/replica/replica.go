// Package replica keeps the records of one node in its Store: it stores writes, merges what other nodes have,
// and answers what it holds.
//
//	run, err := replica.NextRun(store, known)   // once, when the node starts
//	r := replica.New(replica.Options{Store: store, Prefix: core.DataPrefix(), Node: 1, Run: run, ...})
//	w, err := r.Put(key, replica.Put{Op: op, Past: context, Value: value}) // this node stores the write first
//	_, err = other.Merge(key, core.Record{w.Sibling}, sync)        // the others get it from there
//	record, err := r.Read(key)
//
// All methods may be called by many goroutines at once. Changes of one key take their turn.
//
// # Who counts
//
// The node that stores a write first gives it its dot. It counts on from the last dot that it gave the key, if
// that was in this run of the node, and begins a new birth else: the copy may have been gone, or, after a
// crash, be older than what others got from it. A birth is the run's number and a counter, so none comes twice as
// long as run numbers are never used again.
//
// So a dot may leave the node before its write is durable there, and others may merge it: a node that crashes then
// has forgotten the dot, and never gives it to another write, since it never counts on from an older run. What of the
// write is durable elsewhere comes back by repair.
package replica

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Options of a Replica. All are required.
type Options struct {
	Store       core.Store
	Prefix      []byte       // core.DataPrefix or core.HintPrefix
	Node        uint64       // the node's number in the ring
	ActorEpochs *ActorEpochs // the node's, which all its replicas share

	// SyncIntervalLimit is the upper bound on the spacing that SyncAsync and SyncStepAsync leave
	// between fsyncs under load, so that more writers share each one. 0 means
	// DefaultSyncIntervalLimit. A negative value turns the spacing off.
	SyncIntervalLimit time.Duration
}

// ActorEpochs gives out the births of one run of a node. Two replicas of a node must share it: they would give one
// birth to two copies of a key.
type ActorEpochs struct {
	run   uint64 // 1 to 2^32-1
	given atomic.Uint32
}

// Incarnation is the number of this start of the node.
func (b *ActorEpochs) Incarnation() uint64 { return b.run }

func (b *ActorEpochs) next() uint64 { return b.run<<32 | uint64(b.given.Add(1)) }

// Replica is the records of a node behind one prefix of its store.
type Replica struct {
	opts Options
	size atomic.Int64

	locks [stripes]stripe // by hash of the key
	known [shelves]known  // by hash of the key, too

	forgets    sync.Mutex // held by Forget
	forgetting atomic.Pointer[forgotten]

	marks marks // of proposers

	// Syncs of Settle, numbered in the order in which they begin.
	begun, settled atomic.Uint64 // the last one, and the last of those that are done
	settler        settler
}

// stripe is a group of keys whose changes take their turn.
type stripe struct {
	sync.Mutex        // held by who changes one of its keys
	needs      uint64 // the sync that makes the last state of its registers durable
}

// stripes is how many there are. A change may take as long as a sync.
const stripes = 4096

// runKey is where NextRun counts.
var runKey = []byte{byte(core.SpaceMeta), 'r', 'u', 'n'}

// LastIncarnation returns the number of the last start of the node that owns s as s has it, 0 where it has none.
func LastIncarnation(s core.Store) (uint64, error) {
	b, err := s.Get(runKey)
	if errors.Is(err, core.ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("number of the last run: %w", err)
	}
	run, err := strconv.ParseUint(string(b), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("number of the last run is %q, want digits", b)
	}
	return run, nil
}

// untold is how many starts of a node may be known to itself alone, since the others and the metadata were down.
const untold = 1 << 10

// NextIncarnation counts the starts of the node that owns s, durably, and returns the births of this one. known is the
// last run that anybody else knows of: a node that comes back without its store goes on above it, and above those that nobody was told of.
func NextIncarnation(s core.Store, known uint64) (*ActorEpochs, error) {
	last, err := LastIncarnation(s)
	if err != nil {
		return nil, err
	}
	run := max(last, known) + 1
	if last == 0 && known > 0 {
		run += untold
	}
	if run >= 1<<32 {
		return nil, fmt.Errorf("run %d: a node can start %d times", run, uint64(1)<<32-1)
	}
	if err := s.Apply([]core.Op{{Key: runKey, Value: strconv.AppendUint(nil, run, 10)}}, core.SyncNow); err != nil {
		return nil, fmt.Errorf("number of this run: %w", err)
	}
	return &ActorEpochs{run: run}, nil
}

// New returns the replica of a node.
func New(opts Options) *Replica {
	return &Replica{opts: opts}
}

// lock makes changes of key wait for each other until what it returns is unlocked.
func (r *Replica) lock(key []byte) *stripe {
	s := r.stripeOf(key)
	for {
		s.Lock()
		f := r.forgetting.Load()
		if f == nil || !f.has(key) {
			return s
		}
		s.Unlock()
		<-f.done
	}
}

// lockSome is lock for the keys at places of a list, for those whose lock is free: got; and for the first, for which it waits. With
// locks in hand it waits for none: those whose change takes long would hold up all others.
func (r *Replica) lockSome(list []register.Decision, places []int) (got, rest []int, locked stripeList) {
	first := list[places[0]].Key
	has := [stripes]bool{}
	has[r.hash(first)%stripes] = true
	got, locked = make([]int, 1, len(places)), make(stripeList, 1, len(places))
	got[0], locked[0] = places[0], r.lock(first)
	for _, at := range places[1:] {
		key := list[at].Key
		stripe := r.hash(key) % stripes
		if s := &r.locks[stripe]; !has[stripe] && s.TryLock() {
			has[stripe] = true
			locked = append(locked, s)
		}
		f := r.forgetting.Load() // behind the lock, as in lock
		if has[stripe] && (f == nil || !f.has(key)) {
			got = append(got, at)
		} else {
			rest = append(rest, at)
		}
	}
	return got, rest, locked
}

type stripeList []*stripe

func (l stripeList) unlock() {
	for _, s := range l {
		s.Unlock()
	}
}

// hash is the same in each process: which keys share a stripe decides who waits for a sync, and a simulation must do the same twice.
func (r *Replica) hash(key []byte) uint64 { return xxh3.HashSeed(key, r.opts.Node) }

func (r *Replica) stripeOf(key []byte) *stripe { return &r.locks[r.hash(key)%stripes] }

func (r *Replica) knownOf(key []byte) *known { return &r.known[r.hash(key)%shelves] }

func (r *Replica) headKey(key []byte) []byte {
	return core.HeadKey(r.opts.Prefix, ring.TokenOf(key).Hi, key)
}

// GetResult is what a replica holds of a key.
type GetResult struct {
	Record core.Record // empty where it holds nothing
	// Linearizable: it knows that the key's register holds it, so Record may be stale.
	Linearizable bool
}

// Read returns the record of key; it is empty where the node holds none.
func (r *Replica) Read(key []byte) (core.Record, error) {
	h, err := r.Get(key)
	return h.Record, err
}

// Get returns what the node holds of key.
func (r *Replica) Get(key []byte) (GetResult, error) {
	h, err := r.read(key)
	if errors.Is(err, core.ErrNotFound) {
		// A change between the reads of the head and of a value apart. With the lock there is none.
		defer r.lock(key).Unlock()
		h, err = r.read(key)
	}
	if err != nil {
		return GetResult{}, fmt.Errorf("read record of %q: %w", key, err)
	}
	return h, nil
}

func (r *Replica) read(key []byte) (GetResult, error) {
	head := r.headKey(key)
	h, err := r.readHead(head)
	if err != nil {
		return GetResult{}, err
	}
	err = r.fill(head, &h, h.Record)
	return GetResult{h.Record, h.Linearizable}, err
}

// fill reads the values that some versions of h have in entries of their own.
func (r *Replica) fill(head []byte, h *core.Head, some core.Record) (err error) {
	for _, m := range h.External {
		dot := h.Record[m.Sibling].Dot
		i := slices.IndexFunc(some, func(s distrib.Sibling) bool { return s.Dot == dot })
		if i < 0 {
			continue
		}
		v := &some[i].Value
		if v.Data, err = r.opts.Store.Get(core.ValueKey(head, dot)); err != nil {
			return fmt.Errorf("value of version %s: %w", dot, err)
		}
		if len(v.Data) != m.Bytes {
			return fmt.Errorf("value of version %s: %d bytes, its head says %d", dot, len(v.Data), m.Bytes)
		}
	}
	return nil
}

// readHead reads a record without the values that stand apart.
func (r *Replica) readHead(head []byte) (core.Head, error) {
	b, err := r.opts.Store.Get(head)
	if errors.Is(err, core.ErrNotFound) {
		return core.Head{}, nil
	}
	if err != nil {
		return core.Head{}, err
	}
	return core.DecodeHead(b)
}

// headUnder is readHead for a version that op writes, whose writer had seen past. gone: nothing will be left of the record, of which the value is blank
// and the past not there; it stands in room.
func (r *Replica) headUnder(key, head []byte, op distrib.OpID, past vclock.CausalContext, room *[1]distrib.Sibling) (h core.Head, gone bool, err error) {
	if o, ok := r.knownOf(key).outline(key); ok && o.givesWay(op, past) {
		room[0] = o.version()
		return core.Head{LastDot: o.minted, Record: room[:]}, true, nil
	}
	h, err = r.readHead(head)
	return h, false, err
}

// Write is a write.
type Write struct {
	Op    distrib.OpID
	Past  vclock.CausalContext // what its writer has seen of the key
	Value distrib.Value
	Sync  core.Sync
	// Retried: another node may have been asked to store it first.
	Retried bool
}

// PutResult is what became of a Put.
type PutResult struct {
	Sibling  distrib.Sibling // what other replicas must merge
	Siblings int             // how many there are now, this one included
	// Repeated: the operation had been done before. Sibling is what it wrote, or a version that overwrote that.
	Repeated bool
}

// Put stores a write that no replica has yet, unless the record shows that its operation was done before. One that
// would make more than distrib.SiblingsMax is refused with core.ErrTooManySiblings, and one of a key that is linearizable
// with core.ErrLinearizable.
func (r *Replica) Put(key []byte, p Write) (PutResult, error) {
	defer r.lock(key).Unlock()
	head := r.headKey(key)
	h, gone, err := r.headUnder(key, head, p.Op, p.Past, new([1]distrib.Sibling))
	if err != nil {
		return PutResult{}, fmt.Errorf("put %q: %w", key, err)
	}
	if i := vclock.IndexOfOp(h.Record, p.Op); i >= 0 {
		w, err := r.again(key, head, h, i, p)
		if err != nil {
			return PutResult{}, fmt.Errorf("put %q again: %w", key, err)
		}
		return w, nil
	}
	if h.Linearizable {
		return PutResult{}, fmt.Errorf("put %q: %w", key, core.ErrLinearizable)
	}
	actor := r.actor(h.LastDot)
	dot, err := vclock.NextDot(h.Record, actor, counterOf(h.LastDot, actor), p.Past)
	if err != nil {
		return PutResult{}, fmt.Errorf("put %q: %w", key, err)
	}
	s := distrib.Sibling{Dot: dot, Op: p.Op, Past: p.Past, Value: p.Value}
	if p.Retried {
		s = s.MarkRetried(p.Op)
	}
	record := core.Record{s}
	if !gone {
		record = vclock.Merge(h.Record, record)
	}
	if len(record) > distrib.MaxSiblings && len(record) > len(h.Record) {
		return PutResult{}, fmt.Errorf("put %q: it has %d siblings, the limit: read it, and write with the context of what was read: %w", key, len(h.Record), core.ErrTooManySiblings)
	}
	if err := r.store(key, head, h, core.Head{LastDot: dot, Record: record}, p.Sync); err != nil {
		return PutResult{}, fmt.Errorf("put %q: %w", key, err)
	}
	// As it is there: the record may have known more of what was retried.
	i := slices.IndexFunc(record, func(s distrib.Sibling) bool { return s.Dot == dot })
	return PutResult{Sibling: record[i], Siblings: len(record)}, nil
}

// again answers a put whose operation was done before, as sibling i of h shows.
func (r *Replica) again(key, head []byte, h core.Head, i int, p Write) (w PutResult, err error) {
	known := h.Record
	if p.Retried {
		known = slices.Clone(known)
		known[i] = known[i].MarkRetried(p.Op)
	}
	if vclock.SameVersions(known, h.Record) {
		err = r.settle(p.Sync)
	} else {
		err = r.store(key, head, h, core.Head{LastDot: h.LastDot, Linearizable: h.Linearizable, Record: known}, p.Sync)
	}
	if err != nil {
		return w, err
	}
	// The bytes that were stored, whatever this try says: others have them under this dot.
	full, err := r.read(key)
	if err != nil {
		return w, err
	}
	return PutResult{Sibling: full.Record[i], Siblings: len(full.Record), Repeated: true}, nil
}

// actor is who counts the next write of a key for which the node gave minted last.
func (r *Replica) actor(minted vclock.Dot) vclock.Actor {
	if minted.Counter > 0 && minted.Node == r.opts.Node && minted.ActorEpoch>>32 == r.opts.ActorEpochs.run {
		return minted.Actor
	}
	return vclock.Actor{Node: r.opts.Node, ActorEpoch: r.opts.ActorEpochs.next()}
}

func counterOf(minted vclock.Dot, a vclock.Actor) uint64 {
	if minted.Actor == a {
		return minted.Counter
	}
	return 0
}

// Merge adds what another node holds of key. changed reports whether anything was new: a version, or that an operation
// was retried.
func (r *Replica) Merge(key []byte, other core.Record, sync core.Sync) (changed bool, err error) {
	defer r.lock(key).Unlock()
	head := r.headKey(key)
	var h core.Head
	gone := false
	if len(other) == 1 {
		h, gone, err = r.headUnder(key, head, other[0].Op, other[0].Past, new([1]distrib.Sibling))
	} else {
		h, err = r.readHead(head)
	}
	if err != nil {
		return false, fmt.Errorf("merge %q: %w", key, err)
	}
	record := other
	if !gone {
		record = vclock.Merge(h.Record, other)
	}
	if vclock.SameVersions(h.Record, record) {
		return false, r.settle(sync)
	}
	if h.Linearizable { // its proposer does not know of it
		r.marks.change()
	}
	if err := r.store(key, head, h, core.Head{LastDot: h.LastDot, Linearizable: h.Linearizable, Record: record}, sync); err != nil {
		return false, fmt.Errorf("merge %q: %w", key, err)
	}
	return true, nil
}

// Sync makes durable what was stored before it was called.
func (r *Replica) Sync() error {
	n := r.begun.Add(1)
	if err := r.settle(core.SyncNow); err != nil {
		return err
	}
	for {
		last := r.settled.Load()
		if last >= n || r.settled.CompareAndSwap(last, n) {
			return nil
		}
	}
}

// settle makes what was applied before as durable as sync asks: what is there already may have come with less.
func (r *Replica) settle(sync core.Sync) error {
	if sync == core.SyncLater {
		return nil
	}
	if err := r.opts.Store.Apply(nil, sync); err != nil {
		return fmt.Errorf("sync what is there already: %w", err)
	}
	return nil
}

// encodings are buffers for values on their way to the store, which keeps none. keptEncoding is the largest that is used again.
var encodings = sync.Pool{New: func() any { return new([]byte) }}

const keptEncoding = 8 * core.MaxInlineBytes

// store replaces old by what next says, whose Missing is not looked at. What is known of the key's register is forgotten.
func (r *Replica) store(key, head []byte, old, next core.Head, when core.Sync) error {
	c := newChanges()
	r.replace(c, key, head, old, next)
	if o, ok := outlineOfWrite(&next); ok {
		c.sketches = append(c.sketches, sketch{key, o})
	}
	return r.apply(c, when)
}

// changes are made together.
type changes struct {
	ops      []core.Op
	grown    int64
	lent     []*[]byte // to ops, of encodings
	sketches []sketch
}

// sketch is the outline of a key once changes are made.
type sketch struct {
	key []byte
	outline
}

// spareChanges are changes that were made, whose room is used again where it is not more than keptOps.
var spareChanges = sync.Pool{New: func() any { return new(changes) }}

const keptOps = register.MaxDecisions

func newChanges() *changes { return spareChanges.Get().(*changes) }

// put adds a value in a buffer of encodings, which is c's from now on.
func (c *changes) put(key []byte, value *[]byte) {
	c.lent = append(c.lent, value)
	c.ops = append(c.ops, core.Op{Key: key, Value: *value})
}

// apply makes changes, whatever becomes of them the last use of c.
func (r *Replica) apply(c *changes, when core.Sync) error {
	err := r.opts.Store.Apply(c.ops, when)
	if err == nil {
		r.size.Add(c.grown)
		for _, s := range c.sketches {
			r.knownOf(s.key).sketch(s.key, s.outline)
		}
	}
	for _, b := range c.lent {
		if cap(*b) <= keptEncoding {
			encodings.Put(b)
		}
	}
	if cap(c.ops) <= keptOps {
		clear(c.ops)
		clear(c.lent)
		clear(c.sketches)
		*c = changes{ops: c.ops[:0], lent: c.lent[:0], sketches: c.sketches[:0]}
		spareChanges.Put(c)
	}
	return err
}

// replace adds to c what store does.
func (r *Replica) replace(c *changes, key, head []byte, old, next core.Head) {
	r.knownOf(key).forget(key)
	record := next.Record
	apart := map[vclock.Dot]int{} // where the bytes are in the store already
	for _, m := range old.External {
		apart[old.Record[m.Sibling].Dot] = m.Bytes
	}
	c.grown -= old.Bytes(len(head))
	lengths := make([]int, len(record))
	for i := range record {
		s := &record[i]
		n, there := apart[s.Dot]
		if there {
			lengths[i] = n
			delete(apart, s.Dot)
			continue
		}
		if lengths[i] = len(s.Value.Data); lengths[i] > core.MaxInlineBytes {
			c.ops = append(c.ops, core.Op{Key: core.ValueKey(head, s.Dot), Value: s.Value.Data})
		}
	}
	for dot := range apart {
		c.ops = append(c.ops, core.Op{Key: core.ValueKey(head, dot), Delete: true})
	}
	if len(record) > 0 {
		b := encodings.Get().(*[]byte)
		*b = core.AppendHead((*b)[:0], &next, lengths)
		c.put(head, b)
	} else {
		c.ops = append(c.ops, core.Op{Key: head, Delete: true})
	}
	for _, n := range lengths {
		c.grown += int64(len(head) + n)
	}
}

// SizeDelta is by how many bytes, keys and values of all versions, the replica has grown since New.
func (r *Replica) SizeDelta() int64 { return r.size.Load() }

// Remove forgets a record if it still holds the versions of seen and no other.
func (r *Replica) Remove(key []byte, seen []vclock.Dot, sync core.Sync) (removed bool, err error) {
	defer r.lock(key).Unlock()
	head := r.headKey(key)
	h, err := r.readHead(head)
	if err == nil && len(h.Record) > 0 && slices.Equal(vclock.Dots(h.Record), seen) {
		removed, err = true, r.store(key, head, h, core.Head{}, sync)
	}
	if err != nil {
		return false, fmt.Errorf("remove %q: %w", key, err)
	}
	return removed, nil
}

// Digest returns the dots that the node holds of key, and whether it knows that the key is linearizable. Of most keys that were written
// lately it reads nothing, of others no values that stand apart.
func (r *Replica) Digest(key []byte) (dots []vclock.Dot, linearizable bool, err error) {
	if o, ok := r.knownOf(key).outline(key); ok {
		return []vclock.Dot{o.dot}, o.hasRegister(), nil
	}
	h, err := r.readHead(r.headKey(key))
	if err != nil {
		return nil, false, fmt.Errorf("digest of %q: %w", key, err)
	}
	return vclock.Dots(h.Record), h.Linearizable, nil
}

// SizeOf is what a record of key counts for in Grown.
func (r *Replica) SizeOf(key []byte, h core.Head) int64 { return h.Bytes(len(r.headKey(key))) }

// Scan calls visit with the key and the head of every record whose token's top half is first to last, by token.
// Both are valid until visit returns. It ends at the first error of visit and returns it.
func (r *Replica) Scan(first, last uint64, visit func(key []byte, h core.Head) error) error {
	return r.scan(first, last, func(_ uint64, key []byte, h core.Head) error { return visit(key, h) })
}

func (r *Replica) scan(first, last uint64, visit func(token uint64, key []byte, h core.Head) error) error {
	lower, upper := core.TokenBounds(r.opts.Prefix, first, last)
	return r.opts.Store.Scan(lower, upper, func(k, v []byte) error {
		token, key, head, err := core.ParseKey(r.opts.Prefix, k)
		if err != nil || !head {
			return err
		}
		h, err := core.DecodeHead(v)
		if err != nil {
			return fmt.Errorf("record of %q: %w", key, err)
		}
		return visit(token, key, h)
	})
}
