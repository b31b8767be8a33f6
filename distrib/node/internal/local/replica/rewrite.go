package replica

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Rewriter rewrites the records or the registers of token ranges that the replica cannot access,
// because its store is a damage.Guard. Call Discard or Keep for each page, Add for the entries from
// other replicas, and then Finish. The writes become durable with the store's next sync.
//
// A range that has lost its records has lost its inline registers with them, and the caller must
// rewrite its registers first. A Rewriter moves no register into a head, so that discarding the
// records never discards a register that it has restored. If only the registers of a range are
// lost, the inline ones are intact, and the guard keeps the replica from moving them.
//
// A Rewriter must not be used for the same range twice, and is not safe for concurrent use.
type Rewriter struct {
	live       *Replica
	raw        *Replica // on the unguarded store; it has its own locks
	space      core.Space
	recordLost func(token uint64) bool
}

// Rewriter returns a Rewriter for core.SpaceData or core.SpaceRegister. recordLost reports whether
// the records of a token are lost.
func (r *Replica) Rewriter(unguarded core.Store, space core.Space, recordLost func(token uint64) bool) *Rewriter {
	opts := r.opts
	opts.Store = unguarded
	return &Rewriter{live: r, raw: New(opts), space: space, recordLost: recordLost}
}

// Discard deletes the entries from the cursor of q through the key end, or through q.Last if end is
// nil.
func (x *Rewriter) Discard(q *core.KeysRequest, end []byte) error {
	lower, upper := q.Bounds([]byte{byte(x.space)}, end)
	if err := x.raw.opts.Store.DeleteRange(lower, upper, core.SyncLater); err != nil || x.space == core.SpaceData {
		return err
	}
	return x.restoreInline(q, end, false)
}

// Keep makes the entries of a page usable although they may be old. It deletes the records that
// lack a separately stored value. The others forget their last dot, because it may be outdated.
func (x *Rewriter) Keep(q *core.KeysRequest, end []byte) error {
	if x.space == core.SpaceRegister {
		return x.restoreInline(q, end, true)
	}
	lower, upper := q.Bounds(x.raw.opts.Prefix, end)
	return x.raw.scanBetween(x.raw.opts.Prefix, lower, upper, func(_ uint64, key []byte, h core.Head) error {
		head, next := x.raw.headKey(key), core.Head{Record: h.Record} // Finish sets HasRegister again
		switch err := x.raw.loadValues(head, &h, h.Record); {
		case errors.Is(err, core.ErrNotFound):
			next.Record = nil
		case err != nil || (h.LastDot == vclock.Dot{} && !h.HasRegister):
			return err
		}
		c := newBatch()
		if err := x.raw.putHead(c, key, head, h, next); err != nil {
			return err
		}
		return x.raw.apply(c, core.SyncLater)
	})
}

// restoreInline restores the entries of the inline registers of a page. If keepLost is set, it
// also copies the registers out of the lost records.
func (x *Rewriter) restoreInline(q *core.KeysRequest, end []byte, keepLost bool) error {
	lower, upper := q.Bounds(x.raw.opts.Prefix, end)
	return x.raw.scanBetween(x.raw.opts.Prefix, lower, upper, func(token uint64, key []byte, h core.Head) error {
		lost := x.recordLost(token)
		if h.Register == nil || (lost && !keepLost) {
			return nil
		}
		c := newBatch()
		if !lost {
			c.markInline(key)
			return x.raw.apply(c, core.SyncLater)
		}
		s, err := x.raw.registerOf(key, &h)
		if errors.Is(err, core.ErrNotFound) { // a separately stored value is lost
			return nil
		}
		if err == nil {
			err = x.adopt(c, key, &s)
		}
		return cmp.Or(err, x.raw.apply(c, core.SyncLater))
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
		other, err := register.DecodeState(k.Register)
		if err == nil {
			err = x.adopt(c, k.Key, &other)
		}
		if err != nil {
			return fmt.Errorf("copy register state of %q: %w", k.Key, err)
		}
	}
	return x.raw.opts.Bulk.Write(entries, func() error { return x.raw.apply(c, core.SyncLater) })
}

// adopt is like Replica.adopt, but does not write the key's record, which may be lost too. It skips
// an inline register that is intact.
func (x *Rewriter) adopt(c *batch, key []byte, other *register.State) error {
	own, inline, err := x.raw.readSeparate(key)
	if inline && !x.recordLost(ring.TokenOf(key).Hi) {
		h, err := x.raw.readHead(x.raw.headKey(key))
		if err != nil || h.Register != nil {
			return err
		}
	}
	next, changed := own.Adopt(other)
	if err != nil || !changed || x.raw.isOrphan(key) {
		return err
	}
	c.putSeparate(key, &next)
	c.moveDeadline(core.RegisterPrefix(), key, deadlineOfRegister(&own), deadlineOfRegister(&next))
	return nil
}

// Finish sets core.Head.HasRegister for the keys of a range that have a register. When it restores
// registers, it skips the lost records, because their own restore will mark them.
func (x *Rewriter) Finish(first, last uint64) error {
	records := x.raw
	if x.space == core.SpaceRegister {
		records = x.live
	}
	return x.raw.scanSeparate(first, last, func(token uint64, key, _ []byte, s *register.State) error {
		if !s.HasValue() || (records == x.live && x.recordLost(token)) {
			return nil
		}
		return records.markRegister(key)
	})
}

func (r *Replica) markRegister(key []byte) error {
	defer r.lock(key).Unlock()
	head := r.headKey(key)
	h, err := r.readHead(head)
	if err != nil || h.HasRegister {
		return err
	}
	c := newBatch()
	if err := r.putHead(c, key, head, h, core.Head{LastDot: h.LastDot, HasRegister: true, Record: h.Record}); err != nil {
		return err
	}
	return r.apply(c, core.SyncLater)
}
