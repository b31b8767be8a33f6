package replica

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// Overview of the index of deadlines
//
// The index lets a node find its expired values and its dead keys without reading the live ones.
// A record or a register is in the first of these queues that applies, if any:
//
//	open      it is a register with an intent, or a slot with a commit record; the time is 0
//	expiring  it has the bytes of a value with a TTL; the time is the earliest such expiry
//	dead      it has only tombstones and dropped values; the time is when it died
//
// An entry has an empty value, and this key:
//
//	core.SpaceDeadline ‖ prefix of the record or register ‖ queue:1 ‖ Unix milliseconds:8 ‖ key
//
// Each write stores its entry in the same batch. The index may also have stale entries, for example
// after a DeleteRange. Its readers compare each entry with the key's state, and delete stale ones.
//
// Damage to the index discards it, and a store from an older build has none. Reaping is safe only
// if it finds every dead register, so the index counts as complete only after a scan has built it,
// and while no key is lost. A Rewriter stores the entries of the keys that it restores.
//
// A build stores a unique number before and after its scan. If the two are equal, the index has not
// been discarded since the scan began.

// DeadlineIndex is the index of deadlines of a Replica.
type DeadlineIndex struct {
	store    *recordStore
	locks    *keyLocks
	versions *VersionIndex
	epochs   *ActorEpochs // numbers the builds

	building atomic.Bool // buildIndex is scanning
}

// queue is a part of the index. The values are stored.
type queue byte

const (
	queueOpen     queue = 'o'
	queueExpiring queue = 'e'
	queueDead     queue = 'd'
)

// deadline is the position of a record or a register in the index. The zero value means none.
type deadline struct {
	queue  queue
	millis int64
}

// expiryOf returns the position of r in the expiring queue, if it has one.
func expiryOf(r core.Record) (d deadline) {
	for i := range r {
		if v := &r[i].Value; v.Expires != 0 && !v.Deleted && !v.Dropped && (d.queue == 0 || v.Expires < d.millis) {
			d = deadline{queueExpiring, max(v.Expires, 0)}
		}
	}
	return d
}

func deadlineOfHead(h *core.Head) deadline {
	if d := expiryOf(h.Record); d.queue != 0 || (len(h.Record) == 0 && !h.HasRegister) {
		return d
	}
	return deathAt(register.DeadSince(h.Record))
}

// deadlineOfRegister puts a register that holds only a promise at the start of the dead queue.
func deadlineOfRegister(key []byte, s *register.State) deadline {
	if openAttempt(key, &s.Value) != (distrib.OpID{}) {
		return deadline{queue: queueOpen}
	}
	if d := expiryOf(s.Value.Record); d.queue != 0 || (s.Promised.Zero() && !s.HasValue()) {
		return d
	}
	return deathAt(s.Value.DeadSince())
}

func deathAt(since distrib.Timestamp, dead bool) deadline {
	if !dead {
		return deadline{}
	}
	return deadline{queueDead, since.Millis()}
}

// storeKey returns the key of the entry for the record or the register of key under prefix.
func (d deadline) storeKey(prefix, key []byte) []byte {
	b := append(make([]byte, 0, 1+len(prefix)+1+8+len(key)), byte(core.SpaceDeadline))
	b = append(append(b, prefix...), byte(d.queue))
	return append(binary.BigEndian.AppendUint64(b, uint64(d.millis)), key...)
}

// derive moves the entries of the record and of the register. It stores an entry again even if its
// deadline is unchanged; see indexRange.
func (x *DeadlineIndex) derive(c *batch, ch *change) error {
	if ch.writesHead {
		c.moveDeadline(x.store.prefix, ch.key, deadlineOfHead(&ch.old.head), deadlineOfHead(&ch.next.head))
	}
	if ch.writesRegister {
		c.moveDeadline(core.RegisterPrefix(), ch.key, deadlineOfRegister(ch.key, &ch.old.register), deadlineOfRegister(ch.key, &ch.next.register))
	}
	return nil
}

// moveDeadline adds the operations that move a key's entry.
func (c *batch) moveDeadline(prefix, key []byte, old, next deadline) {
	if old.queue != 0 && old != next {
		c.ops = append(c.ops, core.Op{Key: old.storeKey(prefix, key), Delete: true})
	}
	if next.queue != 0 {
		c.ops = append(c.ops, core.Op{Key: next.storeKey(prefix, key), Value: []byte{}})
	}
}

// dueKey is a key that the index lists, with its state.
type dueKey struct {
	key      []byte
	deadline deadline
	keyState
	bytes int // of the stored entry
}

// duePageKeys is the number of entries that scanDue reads at a time.
const duePageKeys = 128

// scanDue calls visit with pages of the entries of queue q that are due by millis. The entries may
// be stale. No scan of the store is open during visit.
func (x *DeadlineIndex) scanDue(prefix []byte, q queue, millis int64, visit func(page []dueKey) error) error {
	lower, upper := deadline{q, 0}.storeKey(prefix, nil), deadline{q, max(millis, 0) + 1}.storeKey(prefix, nil)
	header := len(lower)
	for {
		var page []dueKey
		err := x.store.Scan(lower, upper, func(k, _ []byte) error {
			if len(k) <= header {
				return x.store.undecodable(k, fmt.Errorf("store key %x is not a valid entry of the index of deadlines", k))
			}
			page = append(page, dueKey{key: bytes.Clone(k[header:]), deadline: deadline{q, int64(binary.BigEndian.Uint64(k[header-8:]))}})
			if len(page) == duePageKeys {
				return errPageEnd
			}
			return nil
		})
		if (err != nil && !errors.Is(err, errPageEnd)) || len(page) == 0 {
			return err
		}
		last := page[len(page)-1]
		if err := visit(page); err != nil || len(page) < duePageKeys {
			return err
		}
		lower = append(last.deadline.storeKey(prefix, last.key), 0)
	}
}

// loadDue reads the state of k. If the entry is stale, loadDue adds its deletion to c and returns
// false. The caller must hold the key's lock.
func (x *DeadlineIndex) loadDue(c *batch, prefix []byte, k *dueKey) (current bool, err error) {
	isRegister := core.Space(prefix[0]) == core.SpaceRegister
	// If a record with one version is due, that version has no value worth keeping.
	k.head, err = x.versions.headForWrite(k.key, func(old core.Record) bool { return !isRegister && len(old) == 1 })
	if err == nil && (isRegister || k.head.HasRegister) {
		k.register, err = x.store.registerOf(k.key, &k.head)
	}
	if err != nil {
		return false, fmt.Errorf("key %q: %w", k.key, err)
	}
	d := deadlineOfHead(&k.head)
	k.bytes = max(int(min(k.head.Bytes(len(k.key)), core.MaxInlineBytes)), core.PageEntry{Record: k.register.Value.Record}.Bytes())
	if isRegister {
		d = deadlineOfRegister(k.key, &k.register)
	}
	if d != k.deadline {
		c.moveDeadline(prefix, k.key, k.deadline, deadline{})
	}
	return d == k.deadline, nil
}

// scanDead visits the records or the registers that may have been dead at a time. It holds no lock
// during visit, and calls pace with the size of each. It fails unless the index is complete.
func (x *DeadlineIndex) scanDead(prefix []byte, millis int64, pace func(bytes int) error, visit func(k *dueKey) error) error {
	build, err := x.buildIndex(pace)
	// DropExpired moves keys from the first queue to the second, so this order misses none. The
	// scan may visit a key twice.
	for _, q := range []queue{queueExpiring, queueDead} {
		if err != nil {
			return err
		}
		err = x.scanDue(prefix, q, millis, func(page []dueKey) error {
			for _, k := range page {
				current, err := x.checkDue(prefix, &k)
				if err = cmp.Or(err, pace(k.bytes)); err == nil && current {
					err = visit(&k)
				}
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	if now, readErr := x.indexBuild(); err == nil && !bytes.Equal(now, build) {
		err = cmp.Or(readErr, errIndexDiscarded)
	}
	return err
}

// checkDue is like loadDue, but takes the lock and applies the deletion itself.
func (x *DeadlineIndex) checkDue(prefix []byte, k *dueKey) (current bool, err error) {
	defer x.locks.lock(k.key).Unlock()
	c := newBatch()
	current, err = x.loadDue(c, prefix, k)
	return current, cmp.Or(err, c.applyDerived(x.store))
}

var (
	// These keys hold the numbers of the last index build that began and of the last that ended.
	indexBegunKey, indexBuiltKey = []byte{byte(core.SpaceDeadline), 0, 'b'}, []byte{byte(core.SpaceDeadline), 0, 'e'}

	errIndexDiscarded = errors.New("the index of deadlines is being built again")
)

// indexBuild returns the number of the build that has completed the index, or nil.
func (x *DeadlineIndex) indexBuild() ([]byte, error) {
	if lost := x.store.lost(); len(lost.Records)+len(lost.Registers) > 0 {
		return nil, damage.ErrLost
	}
	begun, err := x.store.Get(indexBegunKey)
	var built []byte
	if err == nil {
		built, err = x.store.Get(indexBuiltKey)
	}
	if errors.Is(err, core.ErrNotFound) || (err == nil && !bytes.Equal(begun, built)) {
		return nil, nil
	}
	return built, err
}

// Build completes the index of deadlines for the records and the registers, unless it is
// complete. It calls pace as Reaper.MarkDead does. It fails while a range is damaged.
func (x *DeadlineIndex) Build(pace func(bytes int) error) error {
	if _, err := x.buildIndex(pace); !errors.Is(err, errIndexDiscarded) { // otherwise another call is building it
		return err
	}
	return nil
}

// indexScans is the number of scans into which a build splits its work. An open scan keeps the
// store from reclaiming data that is overwritten meanwhile.
const indexScans = 64

func (x *DeadlineIndex) buildIndex(pace func(bytes int) error) (build []byte, err error) {
	if build, err = x.indexBuild(); build != nil || err != nil {
		return build, err
	}
	if x.building.Swap(true) {
		return nil, errIndexDiscarded
	}
	defer x.building.Store(false)
	build = binary.BigEndian.AppendUint64(nil, x.epochs.next())
	err = x.store.Apply([]core.Op{{Key: indexBegunKey, Value: build}}, core.SyncLater)
	parts, _ := splitOnGrid(0, math.MaxUint64, indexScans)
	for _, part := range parts {
		if err == nil {
			err = x.indexRange(part.First, part.Last, pace)
		}
	}
	if err == nil {
		err = x.store.Apply([]core.Op{{Key: indexBuiltKey, Value: build}}, core.SyncLater)
	}
	if err != nil {
		return nil, fmt.Errorf("build the index of deadlines: %w", err)
	}
	return build, nil
}

// indexRange stores the entries for a token range. It takes no locks, because a concurrent write
// stores its own entry, and at worst makes one of these stale. A register that moves between the
// two scans may be missed, so derive stores its entry again.
func (x *DeadlineIndex) indexRange(first, last uint64, pace func(bytes int) error) error {
	add := func(prefix, key []byte, d deadline, bytes int) error {
		c := newBatch()
		c.moveDeadline(prefix, key, deadline{}, d)
		return cmp.Or(c.applyDerived(x.store), pace(bytes))
	}
	if err := x.versions.scanVersions(first, last, func(_ uint64, key []byte, h core.Head) error {
		if h.Register != nil {
			s, err := x.store.decodeInline(key, &h)
			if err != nil {
				return err
			}
			s.Value.Record = h.Record
			if err := add(core.RegisterPrefix(), key, deadlineOfRegister(key, &s), len(h.Register)); err != nil {
				return err
			}
		}
		return add(x.store.prefix, key, deadlineOfHead(&h), int(min(h.Bytes(len(key)), core.MaxInlineBytes)))
	}); err != nil {
		return err
	}
	return x.store.scanSeparate(damage.Span{First: first, Last: last}, func(_ uint64, key, encoded []byte, s *register.State) error {
		return add(core.RegisterPrefix(), key, deadlineOfRegister(key, s), len(encoded))
	})
}
