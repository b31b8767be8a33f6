package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of a backfill
//
// core.Store.Backfill writes each byte once, but any concurrent write hides its entries. A hidden
// head would lose siblings and leave its separately stored values behind. A backfill therefore
// works as follows:
//
//  1. It announces its keys, and waits for the writes in flight. New writers of those keys wait
//     until step 3 has ended.
//  2. It sets aside the keys that already have a record or a register, for an ordinary merge.
//  3. It encodes the others. It deletes their digests, and stores their deadlines and the empty
//     entries of their registers. None of that does harm if the records never arrive.
//  4. The store adds the heads, the values and the versions atomically. Meanwhile, the first writer
//     of a key applies that key's entries itself, and then proceeds as usual.
//
// Every writer thus sees the copied record, whichever copy of its entries survives a crash.

const (
	// minBackfillBytes is the size from which a backfill is worth its files and fsyncs.
	minBackfillBytes = 64 << 10
	// maxRewriteRatio limits the stored bytes among the keys of a backfill, as a multiple of its
	// size. The store may have to rewrite them.
	maxRewriteRatio = 4
	// entryMemoryBytes estimates the memory of a core.PageEntry besides its key and its values.
	entryMemoryBytes = 256
)

var errMergeIsCheaper = errors.New("too few of the range's records are new for a backfill")

// Backfiller collects pages for Copier.Backfill. It needs no cleanup, and is not safe for
// concurrent use.
type Backfiller struct {
	copier  *Copier
	entries []core.PageEntry
	bytes   int
	changed int
}

// NewBackfiller returns an empty Backfiller.
func (cp *Copier) NewBackfiller() *Backfiller { return &Backfiller{copier: cp} }

// Add retains a page, and calls Flush once the pages take Options.BackfillBytes.
func (b *Backfiller) Add(ctx context.Context, page []core.PageEntry) error {
	b.entries = append(b.entries, page...)
	b.bytes += core.PageBytes(page) + len(page)*entryMemoryBytes
	if b.bytes < b.copier.backfillBytes {
		return nil
	}
	return b.Flush(ctx)
}

// Flush stores the collected pages. It discards them even after an error.
func (b *Backfiller) Flush(ctx context.Context) error {
	changed, err := b.copier.Backfill(ctx, b.entries)
	clear(b.entries)
	b.entries = b.entries[:0]
	b.bytes = 0
	b.changed += changed
	return err
}

// Changed returns the number of flushed entries that have added a version.
func (b *Backfiller) Changed() int { return b.changed }

// Backfill has the effect of MergePage and AdoptPage, but is much cheaper for many adjacent keys
// that the replica lacks. The Register of an entry is empty, or is a core.Head.Register that has
// accepted the entry's record. Only the replica with core.DataPrefix may call Backfill.
func (cp *Copier) Backfill(ctx context.Context, entries []core.PageEntry) (changed int, err error) {
	rest := entries
	if cp.isWorthBackfill(core.PageBytes(entries)) {
		b := newBackfill(cp, entries)
		// If the backfill fails, the merge below stores all entries and reports any lasting error.
		if cp.bulk.Write(entries, func() error { return b.run(ctx) }) == nil {
			rest = b.rest
			changed = b.changed
		}
	}
	for len(rest) > 0 && err == nil {
		if err = ctx.Err(); err != nil {
			break
		}
		page := firstPage(rest)
		rest = rest[len(page):]
		var merged int
		merged, err = cp.mergeWithRegisters(page)
		changed += merged
	}
	return changed, err
}

func (cp *Copier) isWorthBackfill(bytes int) bool {
	return bytes > min(minBackfillBytes, cp.backfillBytes/8)
}

// firstPage returns as many of entries as one batch should lock and write.
func firstPage(entries []core.PageEntry) []core.PageEntry {
	const maxKeys, maxBytes = 1024, 1 << 20
	n := 0
	for bytes := 0; n < min(len(entries), maxKeys) && bytes < maxBytes; n++ {
		bytes += entries[n].Bytes()
	}
	return entries[:n]
}

// mergeWithRegisters is Backfill with ordinary writes.
func (cp *Copier) mergeWithRegisters(entries []core.PageEntry) (changed int, err error) {
	var registers []core.PageEntry
	for _, k := range entries {
		s, err := inlineRegister(k)
		if err != nil {
			return 0, err
		}
		if len(k.Register) > 0 {
			registers = append(registers, core.PageEntry{Key: k.Key, Register: register.AppendState(nil, &s)})
		}
	}
	if changed, err = cp.MergePage(entries); err != nil {
		return changed, err
	}
	return changed, cp.AdoptPage(registers)
}

// inlineRegister returns the register of an entry for Backfill, or the zero state.
func inlineRegister(k core.PageEntry) (s register.State, err error) {
	if len(k.Register) == 0 {
		return s, nil
	}
	if s, err = register.DecodeState(k.Register); err != nil {
		return s, fmt.Errorf("decode register state of %q: %w", k.Key, err)
	}
	s.Value.Record = k.Record
	return s, nil
}

// backfill is one call of core.Store.Backfill.
type backfill struct {
	*Copier
	entries         []core.PageEntry
	index           map[string]int // the position of each key's last entry
	lowest, highest []byte         // of those keys

	// pending has the operations of each entry that no writer has applied yet. Once prepared is
	// closed, the lock of the entry's key guards them.
	pending  [][]core.Op
	prepared chan struct{}
	done     chan struct{}

	batch   *batch           // owns the buffers of pending
	rest    []core.PageEntry // the entries that need a merge
	changed int
}

func newBackfill(cp *Copier, entries []core.PageEntry) *backfill {
	b := &backfill{
		Copier: cp, entries: entries, index: make(map[string]int, len(entries)), pending: make([][]core.Op, len(entries)),
		prepared: make(chan struct{}), done: make(chan struct{}), batch: new(batch),
	}
	var lower, upper []byte
	for i, k := range entries {
		b.index[string(k.Key)] = i
		head := cp.store.headKey(k.Key)
		if i == 0 || bytes.Compare(head, lower) < 0 {
			lower = head
			b.lowest = k.Key
		}
		if bytes.Compare(head, upper) > 0 {
			upper = head
			b.highest = k.Key
		}
	}
	return b
}

func (b *backfill) run(ctx context.Context) error {
	b.locks.rangeMu.Lock() // keeps the digests unknown
	defer b.locks.rangeMu.Unlock()
	b.locks.backfilling.Store(b)
	b.locks.awaitStripes() // a write in flight could otherwise hide part of a backfilled record
	admitWriters := sync.OnceFunc(func() { close(b.prepared) })
	err := b.store.Backfill(ctx, func() ([]core.Op, error) {
		defer admitWriters()
		ops, err := b.prepare()
		if err != nil {
			clear(b.pending)
		}
		return ops, err
	})
	b.locks.backfilling.Store(nil)
	admitWriters()
	close(b.done)
	b.locks.awaitStripes() // a writer may still be using the buffers
	if err != nil {
		b.batch.sizeDelta = 0
	}
	// The batch has no operations left, so this only reports its changes and releases it.
	b.batch.ops = nil
	b.batch.unsynced = nil
	return errors.Join(err, b.writer.apply(b.batch, core.SyncLater))
}

// prepare runs steps 2 and 3, and returns the operations for step 4.
func (b *backfill) prepare() ([]core.Op, error) {
	stored, err := b.findStored()
	if err != nil {
		return nil, err
	}
	ops := make([]core.Op, 0, 2*len(b.entries))
	var early []core.Op
	for i, k := range b.entries {
		if stored[i] || b.index[string(k.Key)] != i || b.store.isOrphan(k.Key) {
			b.rest = append(b.rest, k)
			continue
		}
		if err := b.encode(k); err != nil {
			return nil, err
		}
		start := len(ops)
		for _, op := range b.batch.ops {
			if space := core.Space(op.Key[0]); space == core.SpaceData || (space == core.SpaceVersion && !mutants.Enabled(mutants.BackfillVersionsFirst)) {
				ops = append(ops, op)
			} else {
				early = append(early, op)
			}
		}
		b.pending[i] = ops[start:]
		b.changed += min(1, len(k.Record))
	}
	if !b.isWorthBackfill(core.PageBytes(b.entries) - core.PageBytes(b.rest)) {
		return nil, errMergeIsCheaper
	}
	early = append(early, b.digests.drop(ring.TokenOf(b.lowest).Hi, ring.TokenOf(b.highest).Hi)...)
	return ops, b.storeEarly(early)
}

// storeEarly applies the operations of step 3. The records bypass the WAL and survive a dropped
// tail, so these operations must not be in the last fsync. storeEarly therefore syncs them, and
// then repeats one of them so that step 4 performs another fsync.
func (b *backfill) storeEarly(ops []core.Op) error {
	if len(ops) == 0 {
		return nil
	}
	if err := b.store.Apply(ops, core.SyncNow); err != nil {
		return err
	}
	return b.store.Apply(ops[len(ops)-1:], core.SyncLater)
}

// findStored reports for each entry whether the store has a record or a register of its key.
func (b *backfill) findStored() ([]bool, error) {
	stored := make([]bool, len(b.entries))
	budget := maxRewriteRatio * (core.PageBytes(b.entries) + len(b.entries)*versionEntryBytes)
	for _, prefix := range [][]byte{b.store.prefix, core.RegisterPrefix()} {
		lower := core.HeadKey(prefix, ring.TokenOf(b.lowest).Hi, b.lowest)
		upper := append(core.HeadKey(prefix, ring.TokenOf(b.highest).Hi, b.highest), 0)
		if err := b.store.Scan(lower, upper, func(storeKey, value []byte) error {
			budget -= len(storeKey) + len(value)
			if budget < 0 {
				return errMergeIsCheaper
			}
			_, key, _, err := core.ParseKey(prefix, storeKey)
			if err != nil {
				return b.store.undecodable(storeKey, err)
			}
			if i, ok := b.index[string(key)]; ok {
				stored[i] = true
			}
			return nil
		}); err != nil {
			return nil, err
		}
	}
	return stored, nil
}

// encode replaces the operations of b.batch with those that create the key of k.
func (b *backfill) encode(k core.PageEntry) error {
	other, err := inlineRegister(k)
	if err != nil {
		return err
	}
	next := keyState{head: core.Head{Record: k.Record}}
	next.register, _ = next.register.Adopt(&other)
	b.batch.ops = b.batch.ops[:0]
	return b.writer.update(b.batch, k.Key, keyState{}, next)
}

// admit lets a writer use key, as in steps 1 and 4. Its result is as for keyLocks.admit. b may be
// nil.
func (b *backfill) admit(key []byte) <-chan struct{} {
	if b == nil {
		return nil
	}
	i, ok := b.index[string(key)]
	if !ok {
		return nil
	}
	select {
	case <-b.prepared:
	default:
		return b.prepared
	}
	if len(b.pending[i]) == 0 {
		return nil
	}
	err := b.store.Apply(b.pending[i], core.SyncLater)
	b.locks.markUnsynced(b.locks.stripeOf(key))
	if err != nil {
		return b.done
	}
	b.pending[i] = nil
	return nil
}
