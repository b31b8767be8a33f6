package replica

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Reserve returns a new version of key that overwrites this replica's record, without storing it.
// The version also overwrites the key's other reserved versions, so puts that overlap on one node
// do not become siblings, and the versions in w.Past. Reserve ignores w.Sync.
//
// The caller may store the version with Merge, here and on other nodes. It must call release once
// it has merged the version, or one that overwrites it, into this replica, or has given up. release
// does not block.
//
// Reserve returns core.ErrConflict if the key is linearizable, if the operation may have been
// applied already, or if the record has a version that seems to have begun later.
func (r *Replica) Reserve(key []byte, w Write) (version distrib.Sibling, release func(), err error) {
	defer r.lock(key).Unlock()
	h, err := r.readHead(r.headKey(key))
	if err != nil {
		return version, nil, fmt.Errorf("put %q: %w", key, err)
	}
	table := r.reservationsOf(key)
	if latest, ok := table.latest(key); ok {
		h.Record = vclock.Merge(h.Record, core.Record{latest})
	}
	if _, state := core.FindAttempt(h.Record, w.Op, w.Since, w.Value.Time, w.Retried); h.Linearizable || state != vclock.OpNew {
		return version, nil, core.ErrConflict
	}
	if slices.ContainsFunc(h.Record, func(v distrib.Sibling) bool { return w.mayPrecede(&v) }) {
		return version, nil, core.ErrConflict
	}
	version = w.version()
	version.Past = vclock.ContextWith(w.Past, h.Record)
	if version.Dot, err = r.nextDot(key, &h, version.Past); err != nil {
		return version, nil, fmt.Errorf("put %q: %w", key, err)
	}
	held := table.add(key, version)
	return version, func() { table.release(held, r.stripeOf(key)) }, nil
}

// conflicts reports whether h belongs to a linearizable key, or knows of a write that may have been
// acknowledged before v was reserved and that v does not cover. The later dots of v's own actor are
// no such writes, so offers may arrive in any order.
func conflicts(h *core.Head, v *distrib.Sibling) bool {
	if h.Linearizable {
		return true
	}
	if !slices.ContainsFunc(h.Record, func(stored distrib.Sibling) bool { return !v.Past.Contains(stored.Dot) }) {
		return false
	}
	known := vclock.Context(h.Record).Clock
	own := vclock.FromSpans(maps.All(map[vclock.Actor]vclock.Span{v.Dot.Actor: {Last: known.Last(v.Dot.Actor)}}))
	relation := known.Compare(v.Past.Union(own))
	return relation != vclock.Equal && relation != vclock.Ancestor
}

// lastDot returns the last dot that this node has issued for key, including reserved ones. stored
// is the one in the key's head. The caller must hold the key's lock.
func (r *Replica) lastDot(key []byte, stored vclock.Dot) vclock.Dot {
	if latest, ok := r.reservationsOf(key).latest(key); ok && stored.Compare(latest.Dot) < 0 {
		return latest.Dot
	}
	return stored
}

func (r *Replica) reservationsOf(key []byte) *reservationTable {
	return &r.reservations[r.hash(key)%shards]
}

// reservationTable holds the reservations of one shard of the keys. It has its own lock, because a
// key's lock may be held during an fsync. The zero value is ready to use.
type reservationTable struct {
	mu   sync.Mutex // guards keys and its elements
	keys map[string]*reservation
}

// reservation tracks the reserved versions of one key until all of them have been released.
type reservation struct {
	key     string
	latest  distrib.Sibling // without its value; it overwrites all earlier reserved versions
	holders int
	stored  bool // the store has latest, or a version that overwrites it
}

// latest returns the most recently reserved version of key.
func (t *reservationTable) latest(key []byte) (version distrib.Sibling, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if v := t.keys[string(key)]; v != nil {
		return v.latest, true
	}
	return version, false
}

func (t *reservationTable) add(key []byte, version distrib.Sibling) *reservation {
	t.mu.Lock()
	defer t.mu.Unlock()
	v := t.keys[string(key)]
	if v == nil {
		if t.keys == nil {
			t.keys = map[string]*reservation{}
		}
		v = &reservation{key: string(key)}
		t.keys[v.key] = v
	}
	version.Value = distrib.Value{}
	v.latest, v.stored = version, false
	v.holders++
	return v
}

// noteStored records that the store now has the given record for key.
func (t *reservationTable) noteStored(key []byte, record core.Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if v := t.keys[string(key)]; v != nil {
		v.stored = vclock.Covers(record, v.latest.Dot)
	}
}

// release ends one hold on v. If the store never learned of the latest dot, another node may still
// have it. release then retires the dot's actor epoch, so that the dot is not issued again.
func (t *reservationTable) release(v *reservation, s *stripe) {
	t.mu.Lock()
	defer t.mu.Unlock()
	v.holders--
	if v.holders > 0 {
		return
	}
	delete(t.keys, v.key)
	if !v.stored { // a stripe belongs to one shard, so t.mu serializes this update
		s.retiredEpoch.Store(max(s.retiredEpoch.Load(), v.latest.Dot.ActorEpoch))
	}
}
