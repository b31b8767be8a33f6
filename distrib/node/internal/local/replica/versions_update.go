package replica

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// indexPageKeys and indexPageBytes limit the heads that IndexVersions reads at a time.
const indexPageKeys, indexPageBytes = 128, 1 << 20

// versionEntryBytes is the typical size of an entry in the index of versions.
const versionEntryBytes = 64

// Load reads the state of the index of versions from s. The replica with core.DataPrefix
// must call it before its first write, and again before a quarantine ends. No other replica may
// call it.
func (v *VersionIndex) Load(s core.Store) error {
	v.locks.rangeMu.Lock()
	defer v.locks.rangeMu.Unlock()
	unindexed, hasIndex, err := damage.ReadUnindexed(s)
	switch before := v.coverage.Load(); {
	case err != nil:
		return err
	case before != nil:
		v.coverage.Store(&coverage{unindexed.With(before.unindexed...), before.generation + 1}) // a Recheck is only in memory
	case hasIndex:
		v.coverage.Store(&coverage{unindexed: unindexed})
	}
	return nil
}

// Unindexed returns the tokens for which reading a version also loads its value.
func (v *VersionIndex) Unindexed() damage.Tokens { return v.unindexedKeys().Tokens() }

func (v *VersionIndex) unindexedKeys() damage.Keys {
	if c := v.coverage.Load(); c != nil {
		return c.unindexed
	}
	return damage.AllKeys()
}

// Recheck stops the use of the digests whose first token lies between first and last, inclusive,
// and makes their tokens unindexed. Both are then computed from the heads again. It does not access
// the store.
func (r *Replica) Recheck(first, last uint64) {
	r.locks.rangeMu.Lock()
	defer r.locks.rangeMu.Unlock()
	if n := r.Digests.root.leafOf(first); n.first < first {
		if n.last() >= last {
			return
		}
		first = n.last() + 1
	}
	r.Versions.unindex(first, r.Digests.root.leafOf(last).last())
	r.Digests.forgetRange(first, last)
}

// unindex makes a range unindexed in memory, and reports whether the replica has an index. The
// caller must hold rangeMu.
func (v *VersionIndex) unindex(first, last uint64) (hasIndex bool) {
	c := v.coverage.Load()
	if c != nil {
		v.coverage.Store(&coverage{c.unindexed.With(damage.Span{First: first, Last: last}), c.generation})
	}
	return c != nil
}

// SaveUnindexed makes the result of Recheck survive a crash, once a later write is durable.
func (v *VersionIndex) SaveUnindexed() error {
	v.locks.rangeMu.Lock()
	defer v.locks.rangeMu.Unlock()
	return v.storeUnindexed(v.unindexedKeys())
}

// storeUnindexed writes the set of unindexed keys. It needs no fsync, because writes become durable
// in order.
func (v *VersionIndex) storeUnindexed(unindexed damage.Keys) error {
	return v.store.Apply(damage.UnindexedOps(unindexed), core.SyncLater)
}

// deleteRange makes a range unindexed, and deletes its entries. The caller must hold rangeMu.
func (v *VersionIndex) deleteRange(first, last uint64) error {
	if !v.unindex(first, last) {
		return nil
	}
	if err := v.storeUnindexed(v.unindexedKeys()); err != nil {
		return err
	}
	lower, upper := core.TokenBounds(versionPrefix, first, last)
	return v.store.DeleteRange(lower, upper, core.SyncLater)
}

// IndexVersions completes the index of versions, except for the tokens in lost. Versions.Load must
// have succeeded. If a key cannot be decoded, IndexVersions skips its token, and returns that error
// at the end.
//
// After each page, it calls pace with the share of the ring that the page has finished, and with
// the bytes read. pace may block, and its error ends the call.
func (r *Replica) IndexVersions(lost damage.Tokens, pace func(share float64, bytes int) error) error {
	x := versionIndexer{VersionIndex: r.Versions, skipped: lost.Keys(), pageBytes: min(cmp.Or(r.Digests.leafBytes, indexPageBytes), indexPageBytes)}
	err := r.Versions.activate()
	for err == nil && len(x.remaining()) > 0 {
		var share float64
		var read int
		if share, read, err = x.indexPage(); err == nil {
			err = pace(share, scanOverheadBytes+read)
		}
	}
	if err = cmp.Or(err, x.malformed); err != nil {
		return fmt.Errorf("build the index of versions: %w", err)
	}
	return nil
}

// activate makes writes maintain the index, and waits for those that have skipped it.
func (v *VersionIndex) activate() error {
	v.locks.rangeMu.Lock()
	defer v.locks.rangeMu.Unlock()
	if v.coverage.Load() != nil {
		return nil
	}
	// The store may have to create a column family. That must not fail a client's write.
	if err := v.storeUnindexed(v.unindexedKeys()); err != nil {
		return err
	}
	v.coverage.Store(&coverage{unindexed: v.unindexedKeys()})
	v.locks.awaitWrites()
	return nil
}

// versionIndexer is the state of IndexVersions between its pages.
type versionIndexer struct {
	*VersionIndex
	pageBytes int64
	skipped   damage.Keys // lost, or in the token of a key that cannot be decoded
	malformed error       // of the first such key
}

func (x *versionIndexer) remaining() damage.Keys { return x.unindexedKeys().Without(x.skipped) }

// indexPage corrects the entries of the next page, and marks its keys as indexed.
func (x *versionIndexer) indexPage() (share float64, read int, err error) {
	x.locks.rangeMu.Lock()
	defer x.locks.rangeMu.Unlock()
	next := *x.coverage.Load()
	remaining := x.remaining()
	if len(remaining) == 0 {
		return 0, 0, nil
	}
	end, read, err := x.correctPage(remaining[0], x.pageBytes)
	if errors.Is(err, damage.ErrUndecodable) && end != nil {
		token := ring.TokenOf(end).Hi
		x.skipped = x.skipped.With(damage.Span{First: token, Last: token})
		x.malformed = cmp.Or(x.malformed, err)
		return 0, read, nil
	}
	if err != nil {
		return 0, 0, err
	}
	page, _, _ := remaining[0].Split(end)
	next.unindexed = next.unindexed.Without(damage.Keys{page})
	if err := x.storeUnindexed(next.unindexed); err != nil {
		return 0, 0, err
	}
	x.coverage.Store(&next)
	return page.Tokens().Share(), read, nil
}

// correctPage corrects the entries of the first page of span, and returns the end of that page.
func (v *VersionIndex) correctPage(span damage.Span, maxBytes int64) (end []byte, read int, err error) {
	wrong, end, read, err := v.findWrongEntries(span, maxBytes)
	if err != nil {
		return end, read, err
	}
	return end, read, v.correctEntries(wrong, v.store)
}

// findWrongEntries returns the keys of one page whose entry differs from their head, and the end of
// the page. It needs no lock or common snapshot, because a concurrent write corrects its own entry.
// If individual keys cause an error, end is the first of them.
func (v *VersionIndex) findWrongEntries(span damage.Span, maxBytes int64) (keys []string, end []byte, read int, err error) {
	wrong := map[string][]byte{} // the entry that each key should have
	b := &pageBuilder{q: span.Request(), page: core.Page{End: span.Through}}
	if err := v.store.scanPage(v.store.prefix, b, func(key, encoded []byte) error {
		h, err := v.store.decodeHead(v.store.prefix, key, encoded)
		if err == nil && h.Register != nil {
			_, err = v.store.decodeInline(key, &h)
		}
		registerBytes := 0
		if err == nil {
			registerBytes, err = v.store.setCovered(key, &h)
		}
		if err == nil {
			wrong[string(key)], err = appendVersions(nil, h, h.Lengths())
		}
		if err != nil {
			if end == nil {
				end = bytes.Clone(key)
			}
			return err
		}
		read += registerBytes + max(len(encoded), int(h.Bytes(len(key))))
		if len(wrong) == indexPageKeys || int64(read) >= maxBytes {
			return b.endAt(key)
		}
		return nil
	}); err != nil {
		return nil, end, read, err
	}
	err = v.store.scanPage(versionPrefix, b, func(key, entry []byte) error {
		if want := wrong[string(key)]; want != nil && bytes.Equal(want, entry) {
			delete(wrong, string(key))
			return nil
		}
		wrong[string(key)] = nil
		if len(wrong) == 2*indexPageKeys { // many entries have no head
			return b.endAt(key)
		}
		return nil
	})
	return slices.Sorted(maps.Keys(wrong)), b.page.End, read, err
}

// setCovered computes h.Covered from the stored register of key. It returns the bytes read.
func (rs *recordStore) setCovered(key []byte, h *core.Head) (read int, err error) {
	if !h.HasRegister || h.Register != nil {
		return 0, nil
	}
	k := keyState{head: *h}
	k.register, _, err = rs.readSeparate(key)
	h.Covered = k.covered()
	return k.register.Value.Size(), err
}

// correctEntries makes the entries of keys match their current heads. The separate registers come
// from the given store, which lets a Rewriter bypass the guard.
func (v *VersionIndex) correctEntries(keys []string, registers *recordStore) error {
	correct := func() error {
		return v.locks.forEachGroup(len(keys), func(i int) []byte { return []byte(keys[i]) }, func(group []int) error {
			c := newBatch()
			for _, i := range group {
				key := []byte(keys[i])
				h, err := v.store.readHead(key)
				if err == nil {
					_, err = registers.setCovered(key, &h)
				}
				if err == nil {
					err = c.putVersions(v.store.headKey(key), h, h.Lengths())
				}
				if err != nil {
					return fmt.Errorf("key %q: %w", keys[i], err)
				}
			}
			return c.applyDerived(v.store)
		})
	}
	if v.bulk == nil || len(keys) == 0 {
		return correct()
	}
	return v.bulk(len(keys)*versionEntryBytes, correct)
}
