package replica

import (
	"bytes"
	"context"
	"fmt"
	"math"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// The bounds of the marks of dead records. A mark has the key of the record's head behind firstDead, and its dots.
var firstDead, endDead = []byte{byte(core.SpaceDead)}, []byte{byte(core.SpaceDead) + 1}

// markParts is in how many scans all is read: each holds what the store overwrites meanwhile.
const markParts = 64

// dead reports whether all of a record was deleted or has expired by a time, in milliseconds since 1970.
func dead(r core.Record, by int64) bool {
	for i := range r {
		if v := &r[i].Value; !v.Expired(by) && (!v.Deleted || v.Time.Millis() > by) {
			return false
		}
	}
	return true
}

// MarkDead notes the records of which all was deleted or has expired by a time, in milliseconds since 1970, in place of those that were
// noted before, and returns how many they are. pace hears of the bytes of each record, and may wait; its error ends it.
func (r *Replica) MarkDead(by int64, pace func(bytes int) error) (marked int, err error) {
	err = r.opts.Store.DeleteRange(firstDead, endDead, core.SyncLater)
	for _, part := range divide(0, math.MaxUint64, markParts) {
		if err != nil {
			break
		}
		err = r.scan(part.First, part.Last, func(token uint64, key []byte, h core.Head) error {
			if err := pace(int(h.Bytes(len(key)))); err != nil || h.Linearizable || !dead(h.Record, by) {
				return err
			}
			marked++
			return r.opts.Store.Apply([]core.Op{{Key: core.HeadKey(firstDead, token, key), Value: appendDots(nil, h.Record)}}, core.SyncLater)
		})
	}
	if err != nil {
		return 0, fmt.Errorf("mark dead records: %w", err)
	}
	return marked, nil
}

// Reap removes the records that MarkDead has noted and that are as they were then, but for those of keys with a register. The caller
// must know that nothing which they have overwritten is left anywhere: it would come back. reaped hears of each, without
// values that stood apart; key is valid until it returns.
func (r *Replica) Reap(ctx context.Context, reaped func(key []byte, record core.Record)) error {
	err := r.opts.Store.Scan(firstDead, endDead, func(k, dots []byte) error {
		_, key, _, err := core.ParseKey(firstDead, k)
		if err != nil {
			return err
		}
		record, err := r.reap(key, dots)
		if err != nil {
			return fmt.Errorf("reap %q: %w", key, err)
		}
		if record != nil {
			reaped(key, record)
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	return r.opts.Store.DeleteRange(firstDead, endDead, core.SyncLater)
}

// reap removes a record that has these dots, and returns it; nil: it stays.
func (r *Replica) reap(key, dots []byte) (core.Record, error) {
	defer r.lock(key).Unlock()
	head := r.headKey(key)
	state, h, err := r.knows(key, head, false)
	// Who got a promise may have been told what the tombstone has overwritten, and may have that decided.
	if err != nil || h.Linearizable || state.Promised != (register.Ballot{}) || !bytes.Equal(appendDots(nil, h.Record), dots) {
		return nil, err
	}
	return h.Record, r.store(key, head, h, core.Head{}, core.SyncLater)
}
