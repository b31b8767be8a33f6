package replica

import (
	"bytes"
	"context"
	"fmt"
	"math"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// firstDead and endDead bound the store keys of dead-record markers. A marker's key is the record's
// head key with the prefix firstDead, and its value is the record's dots.
var firstDead, endDead = []byte{byte(core.SpaceDead)}, []byte{byte(core.SpaceDead) + 1}

// markScans is the number of scans into which MarkDead splits its work. An open scan keeps the
// store from reclaiming data that is overwritten meanwhile.
const markScans = 64

// dead reports whether every version of r was deleted or had expired at the given time, in Unix
// milliseconds.
func dead(r core.Record, by int64) bool {
	for i := range r {
		if v := &r[i].Value; !v.Expired(by) && (!v.Deleted || v.Time.Millis() > by) {
			return false
		}
	}
	return true
}

// MarkDead marks the records in which every version was deleted or had expired at the given time,
// in Unix milliseconds. It discards the previous markers and returns the number of new ones. It
// calls pace with the size of each record scanned. pace may block, and its error stops the scan.
func (r *Replica) MarkDead(by int64, pace func(bytes int) error) (marked int, err error) {
	err = r.opts.Store.DeleteRange(firstDead, endDead, core.SyncLater)
	for _, part := range splitRange(0, math.MaxUint64, markScans) {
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

// Reap deletes the records that MarkDead marked, unless they have changed since or have a register.
// The caller must ensure that no version that they overwrote remains anywhere in the cluster,
// because it would reappear. Reap calls reaped for each deleted record, without the separately
// stored values. key is valid only until reaped returns.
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

// reap deletes and returns the record of key if it still has the given dots. It returns nil if it
// keeps the record.
func (r *Replica) reap(key, dots []byte) (core.Record, error) {
	defer r.lock(key).Unlock()
	head := r.headKey(key)
	state, h, err := r.loadRegister(key, head, false)
	// A proposer that holds a promise may have been sent the version that the tombstone overwrote,
	// and may still get it decided.
	if err != nil || h.Linearizable || state.Promised != (register.Ballot{}) || !bytes.Equal(appendDots(nil, h.Record), dots) {
		return nil, err
	}
	return h.Record, r.store(key, head, h, core.Head{}, core.SyncLater)
}
