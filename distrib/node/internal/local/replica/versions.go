package replica

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of the index of versions
//
// The index has a copy of each head, without the values and without the history of its register.
// It is small enough to stay in the cache, and serves every request that needs no value. The heads
// remain the only source of truth, so the replica can compute any part of the index again.
// That can mean reading every value, so the replica serves requests while the index is partial.
//
//  1. A store starts without an index, and all of its tokens are unindexed.
//  2. From the first call of IndexVersions on, each write of a head also writes its entry, in the
//     same atomic batch.
//  3. IndexVersions corrects the entries of the unindexed tokens page by page. After each page, it
//     stores the set of the remaining keys. A token is unindexed if any of its keys is.
//  4. Tokens become unindexed again before a DeleteRange, if their entries are damaged, and for a
//     Recheck.
//
// The invariant is that the entries of an indexed token match its heads after every batch, and
// therefore after any crash. The entries of other tokens may be wrong, so readers use the heads
// there. The store refuses the entries of lost records until a Rewriter has corrected them.
//
// An entry may also have the ballot of a separate register, in core.Head.Covered. Eventual reads
// then need not load that register, but Paxos requests always do. The batch that changes the ballot
// also writes the entry. While a register is lost, the entry keeps its last ballot, and
// IndexVersions cannot pass it.

var versionPrefix = []byte{byte(core.SpaceVersion)}

// VersionIndex serves a Replica's versions without values. For unindexed keys, it reads the heads.
type VersionIndex struct {
	store *recordStore
	locks *keyLocks
	bulk  core.BulkGate

	coverage atomic.Pointer[coverage] // nil without an index; changed under rangeMu
}

// coverage describes which part of the index is usable. It is immutable.
type coverage struct {
	unindexed damage.Keys
	// generation rises with each quarantine. A reader must check it after its read, because a
	// quarantine may have uncovered old entries in between.
	generation int
}

// includes reports whether all tokens from first to last are indexed. c may be nil.
func (c *coverage) includes(first, last uint64) bool {
	return c != nil && (!c.unindexed.Overlaps(first, last) || mutants.Enabled(mutants.ReadUnindexedVersions))
}

// versionKey returns the key of the entry for a head in core.SpaceData.
func versionKey(head []byte) []byte { return slices.Concat(versionPrefix, head[1:]) }

// appendVersions appends the entry for h. lengths is as for core.AppendHead.
func appendVersions(dst []byte, h core.Head, lengths []int) ([]byte, error) {
	if h.Register != nil {
		s, err := register.DecodeState(h.Register)
		if err != nil {
			return nil, err
		}
		s.Value.EvictedUpTo, _ = s.Value.DeadSince() // keeps the register's deadline
		s.Value.History = nil
		h.Register = register.AppendState(nil, &s)
	}
	return core.AppendVersions(dst, &h, lengths), nil
}

// derive rewrites the key's entry if the head or the covered ballot changes.
func (v *VersionIndex) derive(c *batch, ch *change) error {
	switch {
	case v.coverage.Load() == nil:
	case ch.writesHead:
		return c.putVersions(ch.headKey, ch.next.head, ch.lengths)
	case ch.old.covered() != ch.next.head.Covered:
		entry := ch.old.head
		entry.Covered = ch.next.head.Covered
		return c.putVersions(ch.headKey, entry, entry.Lengths())
	}
	return nil
}

// putVersions adds the operation that makes the entry of a head match h.
func (c *batch) putVersions(head []byte, h core.Head, lengths []int) (err error) {
	if len(h.Record) == 0 && !h.HasRegister {
		c.ops = append(c.ops, core.Op{Key: versionKey(head), Delete: true})
		return nil
	}
	b := bufPool.Get().(*[]byte)
	*b, err = appendVersions((*b)[:0], h, lengths)
	c.put(versionKey(head), b)
	return err
}

// readIndex returns the entry of key. If found is false, the caller must read the head. That
// includes a key without an entry, for which the head's lookup usually ends at a Bloom filter.
func (v *VersionIndex) readIndex(key []byte) (h core.Head, found bool, err error) {
	token := ring.TokenOf(key).Hi
	before := v.coverage.Load()
	if !before.includes(token, token) {
		return h, false, nil
	}
	b, err := v.store.Get(core.HeadKey(versionPrefix, token, key))
	if errors.Is(err, core.ErrNotFound) || errors.Is(err, core.ErrDamaged) || v.coverage.Load().generation != before.generation {
		return h, false, nil
	}
	if err != nil {
		return h, false, err
	}
	h, err = core.DecodeVersions(b)
	return h, err == nil, nil // a malformed entry is replaced after the next write, scan or Recheck
}

// readEntryOrHead returns the entry of key if it suffices for the caller, and otherwise the head.
func (v *VersionIndex) readEntryOrHead(key []byte, suffices func(entry core.Head) bool) (core.Head, error) {
	if h, found, err := v.readIndex(key); err != nil || (found && suffices(h)) {
		return h, err
	}
	return v.store.readHead(key)
}

// readVersions is like readHead, but the result may lack all values and the register's history.
func (v *VersionIndex) readVersions(key []byte) (core.Head, error) {
	return v.readEntryOrHead(key, func(core.Head) bool { return true })
}

// headForWrite returns the head that a write will replace. It lacks the values if no register
// shares them, and if discardsValues reports that the write keeps none of them.
func (v *VersionIndex) headForWrite(key []byte, discardsValues func(old core.Record) bool) (core.Head, error) {
	return v.readEntryOrHead(key, func(h core.Head) bool { return h.Register == nil && discardsValues(h.Record) })
}

// headForMerge is headForWrite for a merge with other.
func (v *VersionIndex) headForMerge(key []byte, other core.Record) (core.Head, error) {
	return v.headForWrite(key, func(old core.Record) bool { return overwritesAll(other, old) })
}

// overwritesAll reports whether a merge with other keeps no version of old.
func overwritesAll(other, old core.Record) bool {
	return !slices.ContainsFunc(vclock.Merge(old, other), func(s distrib.Sibling) bool { return vclock.Covers(old, s.Dot) })
}

// StoredBytes returns the size of key's record, or 0 if the record cannot be read. It never waits
// for a write.
func (r *Replica) StoredBytes(key []byte) int { return r.Versions.storedBytes(key) }

func (v *VersionIndex) storedBytes(key []byte) int {
	token := ring.TokenOf(key).Hi
	before := v.coverage.Load()
	h, found, _ := v.readIndex(key) // the operation that needs the record reports any error
	if !found && (!before.includes(token, token) || v.coverage.Load() != before) {
		h, _ = v.store.readHead(key)
	}
	return int(h.Bytes(len(key)))
}

var errIndexQuarantined = fmt.Errorf("a quarantine has interrupted the scan of versions: %w", core.ErrDamaged)

// withVersions calls scan with the prefix of the index if that covers a token range, and otherwise
// with the prefix of the heads. After an error, the caller must discard the results of scan.
func (v *VersionIndex) withVersions(first, last uint64, scan func(prefix []byte) error) error {
	before := v.coverage.Load()
	if !before.includes(first, last) {
		return scan(v.store.prefix)
	}
	err := scan(versionPrefix)
	if v.coverage.Load().generation != before.generation {
		return errIndexQuarantined
	}
	return err
}

// scanVersions is like Replica.Scan, for heads as readVersions returns them.
func (v *VersionIndex) scanVersions(first, last uint64, visit func(token uint64, key []byte, h core.Head) error) error {
	if v.store.lost().Records.Overlaps(first, last) { // each retry would otherwise read up to the lost keys
		return damage.ErrLost
	}
	return v.scanVersionsIn(damage.Span{First: first, Last: last}, visit)
}

func (v *VersionIndex) scanVersionsIn(span damage.Span, visit func(token uint64, key []byte, h core.Head) error) error {
	return v.withVersions(span.First, span.Last, func(prefix []byte) error {
		lower, upper := span.Bounds(prefix)
		return v.store.scanBetween(prefix, lower, upper, visit)
	})
}
