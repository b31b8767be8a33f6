package replica

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Reclaimer frees the space of expired values and of dropped namespaces. Unlike a Reaper, it needs
// no agreement with other nodes.
type Reclaimer struct {
	store     *recordStore
	locks     *keyLocks
	versions  *VersionIndex
	deadlines *DeadlineIndex
	writer    *writer
}

// Drop holds the arguments of DropExpired.
type Drop struct {
	// Now is in Unix milliseconds. It must not be ahead of the cluster's time, because a dropped
	// value has expired for every reader.
	Now int64
	// KeepSmall skips the values that are smaller than the writes that drop them. Those writes
	// would use up the reserve of a full disk.
	KeepSmall bool
	// Pace is called with the size of the entries that have been read.
	Pace func(bytes int) error
	// OnDrop, if set, is called after each page that has changed some records or registers.
	OnDrop func(changed int)
}

// DropExpired discards the bytes of the values that have expired. Their versions stay until they
// are reaped. It skips damaged ranges.
//
// In a register, a dropped value acts like a proposer with a fast clock: the next round replaces it
// with a tombstone, and no linearizable read reports the key as absent before that is decided.
func (r *Reclaimer) DropExpired(d Drop) error {
	for _, prefix := range r.store.prefixes() {
		if err := r.deadlines.scanDue(prefix, queueExpiring, d.Now, func(page []dueKey) error {
			bytes, changed := 0, 0
			err := r.writer.writeEach(len(page), func(i int) []byte { return page[i].key }, func(c *batch, i int) error {
				k := page[i] // a copy, so that the page does not keep the values
				current, err := r.deadlines.loadDue(c, prefix, &k)
				if err != nil && !errors.Is(err, core.ErrDamaged) {
					return err
				}
				bytes += k.bytes
				if !current || (d.KeepSmall && k.isSmall()) {
					return nil
				}
				next := k.keyState
				next.head.Record = withoutExpired(k.head.Record, d.Now)
				next.register.Value.Record = withoutExpired(k.register.Value.Record, d.Now)
				if err := r.writer.update(c, k.key, k.keyState, next); err != nil {
					return err
				}
				changed++
				return nil
			})
			if changed > 0 && d.OnDrop != nil {
				d.OnDrop(changed)
			}
			return cmp.Or(err, d.Pace(bytes))
		}); err != nil {
			return fmt.Errorf("drop expired values: %w", err)
		}
	}
	return nil
}

// isSmall reports whether the values of k are smaller than the three entries that dropping them
// writes: the record or register, and two changes of the index.
func (k *dueKey) isSmall() bool {
	const entryOverhead = 32
	values := max(int(k.head.Bytes(0)), core.PageEntry{Record: k.register.Value.Record}.Bytes())
	return values < min(3*(len(k.key)+entryOverhead), core.MaxInlineBytes+1)
}

// withoutExpired returns a copy of record in which the values that have expired at now are dropped.
func withoutExpired(record core.Record, now int64) core.Record {
	record = slices.Clone(record)
	for i := range record {
		if v := &record[i].Value; !v.Deleted && v.Expired(now) {
			v.Data, v.Dropped = nil, true
		}
	}
	return record
}

// DeleteOrphans deletes the records and the registers in a token range whose namespace had been
// dropped before the call. It returns the size of those records. It calls pace with the size of the
// entries that it reads.
func (r *Reclaimer) DeleteOrphans(span ring.Span, pace func(bytes int) error) (freed int64, err error) {
	// Wait for the writers that called isOrphan before the drop.
	r.locks.awaitWrites()
	err = r.versions.withVersions(span.First, span.Last, func(prefix []byte) error { return r.deleteOrphansUnder(prefix, span, pace, &freed) })
	if err == nil && len(r.store.prefixes()) > 1 {
		err = r.deleteOrphansUnder(core.RegisterPrefix(), span, pace, &freed)
	}
	if err != nil {
		return freed, fmt.Errorf("delete the keys of dropped namespaces: %w", err)
	}
	return freed, nil
}

// deleteOrphansUnder deletes the orphans that have an entry under prefix, and adds to freed.
func (r *Reclaimer) deleteOrphansUnder(prefix []byte, span ring.Span, pace func(bytes int) error, freed *int64) error {
	q := core.KeysRequest{First: span.First, Last: span.Last, Limit: duePageKeys}
	for {
		b := &pageBuilder{q: &q}
		read := 0
		err := r.store.scanPage(prefix, b, func(key, value []byte) error {
			read += len(key) + len(value)
			if !r.store.isOrphan(key) {
				return b.skip(key, int64(len(value)))
			}
			return b.add(key, core.PageEntry{})
		})
		if err == nil {
			err = r.deleteKeys(b.page.Entries, freed)
		}
		if err = cmp.Or(err, pace(read)); err != nil || !q.Advance(b.page.End) {
			return err
		}
	}
}

// deleteKeys deletes the records and the registers of the entries' keys, and adds to freed.
func (r *Reclaimer) deleteKeys(entries []core.PageEntry, freed *int64) error {
	return r.writer.writeEach(len(entries), func(i int) []byte { return entries[i].Key }, func(c *batch, i int) error {
		key := entries[i].Key
		var k keyState
		var err error
		k.head, err = r.versions.headForWrite(key, func(core.Record) bool { return true })
		if err == nil && len(r.store.prefixes()) > 1 {
			k.register, err = r.store.registerOf(key, &k.head)
		}
		if err == nil {
			err = r.writer.update(c, key, k, keyState{})
		}
		if err != nil {
			return err
		}
		*freed += k.head.Bytes(len(key))
		return nil
	})
}
