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

// LoadVersions reads the state of the index of versions from s. The replica with core.DataPrefix
// must call it before its first write, and again before a quarantine ends. No other replica may
// call it.
func (r *Replica) LoadVersions(s core.Store) error {
	r.deleteMu.Lock()
	defer r.deleteMu.Unlock()
	unindexed, hasIndex, err := damage.ReadUnindexed(s)
	switch before := r.coverage.Load(); {
	case err != nil:
		return err
	case before != nil:
		r.coverage.Store(&coverage{unindexed, before.generation + 1})
	case hasIndex:
		r.coverage.Store(&coverage{unindexed: unindexed})
	}
	return nil
}

// Unindexed returns the tokens for which reading a version also loads its value.
func (r *Replica) Unindexed() damage.Tokens { return r.unindexedKeys().Tokens() }

func (r *Replica) unindexedKeys() damage.Keys {
	if c := r.coverage.Load(); c != nil {
		return c.unindexed
	}
	return damage.AllKeys()
}

// Recheck is like ForgetDigests, but also makes the tokens of those digests unindexed. Both are
// then computed from the heads again. It does not access the store.
func (r *Replica) Recheck(first, last uint64) {
	r.deleteMu.Lock()
	defer r.deleteMu.Unlock()
	if n := r.digests.root.leafOf(first); n.first < first {
		if n.last() >= last {
			return
		}
		first = n.last() + 1
	}
	r.unindex(first, r.digests.root.leafOf(last).last())
	r.ForgetDigests(first, last)
}

// unindex makes a range unindexed in memory, and reports whether the replica has an index. The
// caller must hold deleteMu.
func (r *Replica) unindex(first, last uint64) (hasIndex bool) {
	c := r.coverage.Load()
	if c != nil {
		r.coverage.Store(&coverage{c.unindexed.With(damage.Span{First: first, Last: last}), c.generation})
	}
	return c != nil
}

// storeUnindexed writes the set of unindexed keys. It needs no fsync, because writes become durable
// in order.
func (r *Replica) storeUnindexed(unindexed damage.Keys) error {
	return r.opts.Store.Apply(damage.UnindexedOps(unindexed), core.SyncLater)
}

// deleteVersions makes a range unindexed, and deletes its entries. The caller must hold deleteMu.
func (r *Replica) deleteVersions(first, last uint64) error {
	if !r.unindex(first, last) {
		return nil
	}
	if err := r.storeUnindexed(r.unindexedKeys()); err != nil {
		return err
	}
	lower, upper := core.TokenBounds(versionPrefix, first, last)
	return r.opts.Store.DeleteRange(lower, upper, core.SyncLater)
}

// IndexVersions completes the index of versions, except for the tokens in lost. LoadVersions must
// have succeeded. If a key cannot be decoded, IndexVersions skips its token, and returns that error
// at the end.
//
// After each page, it calls pace with the share of the ring that the page has finished, and with
// the bytes read. pace may block, and its error ends the call.
func (r *Replica) IndexVersions(lost damage.Tokens, pace func(share float64, bytes int) error) error {
	x := versionIndexer{Replica: r, skipped: lost.Keys()}
	err := r.activateVersions()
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

// activateVersions makes writes maintain the index, and waits for those that have skipped it.
func (r *Replica) activateVersions() error {
	r.deleteMu.Lock()
	defer r.deleteMu.Unlock()
	if r.coverage.Load() != nil {
		return nil
	}
	// The store may have to create a column family. That must not fail a client's write.
	if err := r.storeUnindexed(r.unindexedKeys()); err != nil {
		return err
	}
	r.coverage.Store(&coverage{unindexed: r.unindexedKeys()})
	r.AwaitWrites()
	return nil
}

// versionIndexer is the state of IndexVersions between its pages.
type versionIndexer struct {
	*Replica
	skipped   damage.Keys // lost, or in the token of a key that cannot be decoded
	malformed error       // of the first such key
}

func (x *versionIndexer) remaining() damage.Keys { return x.unindexedKeys().Without(x.skipped) }

// indexPage corrects the entries of the next page, and marks its keys as indexed.
func (x *versionIndexer) indexPage() (share float64, read int, err error) {
	x.deleteMu.Lock()
	defer x.deleteMu.Unlock()
	next := *x.coverage.Load()
	remaining := x.remaining()
	if len(remaining) == 0 {
		return 0, 0, nil
	}
	end, read, err := x.correctPage(remaining[0])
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
func (r *Replica) correctPage(span damage.Span) (end []byte, read int, err error) {
	wrong, end, read, err := r.findWrongEntries(span)
	if err != nil {
		return end, read, err
	}
	return end, read, r.correctEntries(wrong, r)
}

// findWrongEntries returns the keys of one page whose entry differs from their head, and the end of
// the page. It needs no lock or common snapshot, because a concurrent write corrects its own entry.
// If individual keys cause an error, end is the first of them.
func (r *Replica) findWrongEntries(span damage.Span) (keys []string, end []byte, read int, err error) {
	wrong := map[string][]byte{} // the entry that each key should have
	b := &pageBuilder{q: span.Request(), page: core.Page{End: span.Through}}
	maxBytes := min(cmp.Or(r.digests.leafBytes, indexPageBytes), indexPageBytes)
	if err := r.scanPage(r.opts.Prefix, b, func(key, encoded []byte) error {
		h, err := r.decodeHead(r.opts.Prefix, key, encoded)
		if err == nil && h.Register != nil {
			_, err = r.decodeInline(key, &h)
		}
		registerBytes := 0
		if err == nil {
			registerBytes, err = r.setCovered(key, &h)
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
	err = r.scanPage(versionPrefix, b, func(key, entry []byte) error {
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
func (r *Replica) setCovered(key []byte, h *core.Head) (read int, err error) {
	if !h.HasRegister || h.Register != nil {
		return 0, nil
	}
	k := keyState{head: *h}
	k.register, _, err = r.readSeparate(key)
	h.Covered = k.covered()
	return k.register.Value.Size(), err
}

// correctEntries makes the entries of keys match their current heads. The separate registers come
// from the given replica, which lets a Rewriter bypass the guard.
func (r *Replica) correctEntries(keys []string, registers *Replica) error {
	correct := func() error {
		return r.forEachLockedGroup(len(keys), func(i int) []byte { return []byte(keys[i]) }, func(group []int) error {
			c := newBatch()
			for _, i := range group {
				key := []byte(keys[i])
				h, err := r.readHead(key)
				if err == nil {
					_, err = registers.setCovered(key, &h)
				}
				if err == nil {
					err = c.putVersions(r.headKey(key), h, h.Lengths())
				}
				if err != nil {
					return fmt.Errorf("key %q: %w", keys[i], err)
				}
			}
			return r.apply(c, core.SyncLater)
		})
	}
	if r.opts.Bulk == nil || len(keys) == 0 {
		return correct()
	}
	return r.opts.Bulk(len(keys)*versionEntryBytes, correct)
}
