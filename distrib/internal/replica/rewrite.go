package replica

import (
	"errors"
	"fmt"
	"math"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Rewriter rewrites the records or the registers of token ranges that the replica cannot access,
// because its store is a damage.Guard. Call Discard or Keep for each page, Add for the entries from
// other replicas, and then Finish. The writes become durable with the store's next sync.
//
// A Rewriter must not be used for the same range twice, and is not safe for concurrent use.
type Rewriter struct {
	live  *Replica
	raw   *Replica // on the unguarded store; it has its own locks and caches
	space core.Space
}

// Rewriter returns a Rewriter for core.SpaceData or core.SpaceRegister.
func (r *Replica) Rewriter(unguarded core.Store, space core.Space) *Rewriter {
	opts := r.opts
	opts.Store = unguarded
	return &Rewriter{live: r, raw: New(opts), space: space}
}

// Discard deletes the entries from the cursor of q through the key end, or through q.Last if end is
// nil.
func (x *Rewriter) Discard(q *core.KeysRequest, end []byte) error {
	lower, upper := q.Bounds([]byte{byte(x.space)}, end)
	return x.raw.opts.Store.DeleteRange(lower, upper, core.SyncLater)
}

// Keep makes the entries of a page usable although they may be old. It deletes the records that
// lack a separately stored value. The others forget their last dot, because it may be outdated.
func (x *Rewriter) Keep(q *core.KeysRequest, end []byte) error {
	if x.space == core.SpaceRegister {
		return nil
	}
	lower, upper := q.Bounds(x.raw.opts.Prefix, end)
	return x.raw.scanBetween(lower, upper, func(_ uint64, key []byte, h core.Head) error {
		head, next := x.raw.headKey(key), core.Head{HasRegister: h.HasRegister, Record: h.Record}
		switch err := x.raw.loadValues(head, &h, h.Record); {
		case errors.Is(err, core.ErrNotFound):
			next.Record = nil
		case err != nil || h.LastDot == vclock.Dot{}:
			return err
		}
		return x.raw.store(key, head, h, next, core.SyncLater)
	})
}

// Add merges records as Replica.MergePage does, or adopts registers as Replica.AdoptPage does.
func (x *Rewriter) Add(entries []core.PageEntry) error {
	if x.space == core.SpaceData {
		_, err := x.raw.MergePage(entries)
		return err
	}
	c := newBatch()
	for _, k := range entries {
		if err := x.adopt(c, k); err != nil {
			return err
		}
	}
	return x.raw.apply(c, core.SyncLater)
}

// adopt is like Replica.adopt, but does not touch the key's record, which may be lost too.
func (x *Rewriter) adopt(c *batch, k core.PageEntry) error {
	other, err := register.DecodeState(k.Register)
	if err != nil {
		return fmt.Errorf("copy register state of %q: %w", k.Key, err)
	}
	own, err := x.raw.readState(registerKey(k.Key))
	next, changed := own.Adopt(&other)
	if err != nil || !changed || x.raw.isOrphan(k.Key) {
		return err
	}
	x.raw.putRegister(c, k.Key, &own, &next)
	return nil
}

// Finish sets core.Head.HasRegister for the keys of a range that have a register. When it restores
// records, the range's registers must be accessible. When it restores registers, it skips the
// tokens for which recordLost returns true, because their own restore will mark them.
func (x *Rewriter) Finish(first, last uint64, recordLost func(token uint64) bool) error {
	registers, records := x.live, x.raw
	if x.space == core.SpaceRegister {
		registers, records = x.raw, x.live
	}
	return registers.scanRegisters(first, last, func(token uint64, key, _ []byte, s *register.State) error {
		if !s.HasValue() || (records == x.live && recordLost(token)) {
			return nil
		}
		return records.markRegister(key)
	})
}

func (r *Replica) markRegister(key []byte) error {
	defer r.lock(key).Unlock()
	head := r.headKey(key)
	h, err := r.readHead(head)
	if err != nil {
		return err
	}
	c := newBatch()
	r.replaceIfChanged(c, key, head, h, core.Head{LastDot: h.LastDot, HasRegister: true, Record: h.Record})
	return r.apply(c, core.SyncLater)
}

// DropCaches waits for the writes in flight, and forgets all cached state. Call it before the
// replica regains access to entries that have changed without its knowledge.
func (r *Replica) DropCaches() { r.dropCaches(&rangeDeletion{last: math.MaxUint64}) }
