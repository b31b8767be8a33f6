package antientropy

import (
	"slices"

	"github.com/RoaringBitmap/roaring/v2"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Write intents
//
// A coordinator marks a key dirty only once it knows that a write is incomplete, so a crash in
// mid-write leaves no mark. A node repairs its own ranges after a crash, but it also coordinates
// writes to other keys. Before it sends such a write, it durably records an intent for the key's
// bucket, like the write-intent bitmap of Linux software RAID.
//
// A bucket with an intent is stored as dirty, but does not count as dirty in memory. It is
// therefore repaired only if the node restarts without having dropped the intent. Intents and marks
// share one stored value, so an intent cannot disappear before the mark that replaces it.

// intentLifetime is the number of calls of AgeIntents that an unused intent survives. Counting
// calls, and not time, keeps the intents of a process that was paused.
const intentLifetime = 30

// RenewIntent extends the intent for a token, and reports whether there is one. It does not block.
func (d *DirtySet) RenewIntent(token uint64) bool {
	left := &d.intents[bucketOf(token)]
	for {
		if n := left.Load(); n == 0 || n == intentLifetime || left.CompareAndSwap(n, intentLifetime) {
			return n > 0
		}
	}
}

// RecordIntent durably records an intent for a token, unless there is one already. Concurrent calls
// share an fsync.
func (d *DirtySet) RecordIntent(token uint64) error {
	d.wanted[bucketOf(token)].Store(true)
	d.saveMu.Lock()
	defer d.saveMu.Unlock()
	if d.RenewIntent(token) {
		d.wanted[bucketOf(token)].Store(false)
		return nil
	}
	added := []int{bucketOf(token)}
	for i := range d.wanted {
		if d.wanted[i].Swap(false) {
			added = append(added, i)
		}
	}
	if err := d.save(added, core.SyncNow); err != nil {
		return err
	}
	for _, i := range added {
		d.intents[i].Store(intentLifetime)
	}
	return nil
}

// AgeIntents drops the intents that have been unused for intentLifetime calls. That many calls must
// take longer than any request.
func (d *DirtySet) AgeIntents() error { return d.shortenIntents(1) }

// DropIntents drops all intents. No write may be in flight.
func (d *DirtySet) DropIntents() error { return d.shortenIntents(intentLifetime) }

func (d *DirtySet) shortenIntents(by int32) error {
	return d.update(func() (dropped bool) {
		for i := range d.intents {
			if n := d.intents[i].Load(); n > 0 && d.intents[i].CompareAndSwap(n, max(n-by, 0)) {
				dropped = dropped || n <= by
			}
		}
		return dropped
	})
}

// addIntents adds the slots of all intents, and of the given buckets, to b.
func (d *DirtySet) addIntents(b *roaring.Bitmap, added []int) {
	const slots = 1 << (slotBits - bucketBits)
	for i := range d.intents {
		if d.intents[i].Load() > 0 || slices.Contains(added, i) {
			b.AddRange(uint64(i)*slots, uint64(i+1)*slots)
		}
	}
}
