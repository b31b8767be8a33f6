package sim

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// listing is the result of a scan at QUORUM, or of a backup.
type listing struct {
	name       string
	began, end time.Duration
	keys       *core.KeyRange            // nil for the whole ring
	last       []byte                    // the latest key
	values     map[string][]distrib.OpID // the writes whose values it has found, by key
	// hasHinted means that it must also find the writes that a fallback helped to acknowledge.
	hasHinted bool
}

func hasScans(seed uint64) bool { return seed%3 == 0 }

// hasPartition reports whether most keys of a seed are in one partition of an ordered namespace.
func hasPartition(seed uint64) bool { return seed%9 < 3 }

const partitionPrefix = "p/"

// partitionKeys are prefixes of each other, and contain the bytes that the store must escape.
var partitionKeys = []string{"b", "aa", "a", "a\x00", "", "a\x00\x01", "\xff", "a/", "\x00", "a\xff", "ab", "a\x01", "c", "a\x00\xff", "d", "e"}

func keyInPartition(i int) []byte { return ordered.Stored([]byte(partitionPrefix + partitionKeys[i])) }

// randomRange returns the whole partition or a part of it, in either direction.
func (w *world) randomRange() *core.KeyRange {
	var bounds [2][]byte
	for i := range bounds {
		if w.chance(300) {
			bounds[i] = []byte(partitionPrefix + partitionKeys[w.rng.IntN(len(partitionKeys))])
		}
	}
	if bounds[1] != nil {
		slices.SortFunc(bounds[:], bytes.Compare)
	}
	return must(ordered.Range([]byte(partitionPrefix), bounds[0], bounds[1], w.chance(500)))
}

func (w *world) newListing(name string) *listing {
	return &listing{name: name, began: w.now, values: map[string][]distrib.OpID{}}
}

// add records the values of the next key, and checks the order of the keys.
func (l *listing) add(w *world, key []byte, values []distrib.OpID) {
	inOrder := l.last == nil || core.CompareKeys(l.last, key) < 0
	if l.keys != nil {
		inOrder = l.last == nil || (!bytes.Equal(l.last, key) && (bytes.Compare(l.last, key) > 0) == l.keys.Reverse)
	}
	if !inOrder || !l.selects(key) {
		w.history.violation(w, "%s returned %q after %q", l.name, key, l.last)
	}
	l.last, l.values[string(key)] = key, values
}

func (l *listing) selects(key []byte) bool { return l.keys == nil || l.keys.Contains(key) }

// finishListing adds l to the history.
func (w *world) finishListing(l *listing) {
	l.end = w.now
	w.history.listings = append(w.history.listings, l)
}

// scanLoop scans again and again until the load ends. pickKeys returns nil for a scan of the ring.
// After a failure, a scan resumes on another node.
func (w *world) scanLoop(c *client, pickKeys func() *core.KeyRange) {
	c.busy = false
	w.after(w.between(0, 2*time.Second), func() {
		if w.loadStopped() {
			return
		}
		c.busy = true
		l := w.newListing("a scan")
		l.keys = pickKeys()
		w.runCommands(func() {
			w.stats.Scans++
			w.finishListing(l)
			w.scanLoop(c, pickKeys)
		}, func(ctx context.Context, p *process) error {
			return p.Quorum.Scan(ctx, quorum.ScanOptions{After: l.last, Range: l.keys}, func(key []byte, r core.Record) error {
				var values []distrib.OpID
				for _, v := range r {
					if !v.Value.Deleted && !v.Value.Dropped {
						values = append(values, writerOf(v))
					}
				}
				l.add(w, key, values)
				return nil
			})
		})
	})
}

// verify checks l against each write that a majority acknowledged before l began. l must have that
// write or a later one, and no write that it overwrote.
func (l *listing) verify(w *world) {
	for _, x := range w.history.operations {
		k := w.history.of(x.Key)
		stored, found := k.writes[x.Op], l.values[x.Key]
		if stored == nil || !l.selects([]byte(x.Key)) || !l.mustReflect(stored) {
			continue
		}
		for _, op := range found {
			if old := k.writes[op]; old == nil || stored.past.Contains(old.dot) {
				w.history.violation(w, "%q: %s that began at %v returned write %s, which is unknown or was overwritten by write %s",
					x.Key, l.name, l.began, shortOp(op), shortOp(x.Op))
			}
		}
		if !x.Delete && x.TTL == 0 && !slices.Contains(found, x.Op) && !k.mayBeOverwritten(stored, l.end) {
			w.history.violation(w, "%q: %s that began at %v lacks write %s", x.Key, l.name, l.began, shortOp(x.Op))
		}
	}
}

// mustReflect reports whether a majority acknowledged x before l began, and has kept its copies.
func (l *listing) mustReflect(x *write) bool {
	if x.Outcome != check.OK || x.Mismatch || !x.applied || x.acknowledgedAt() >= l.began {
		return false
	}
	if !x.Eventual {
		return true
	}
	onMajority := x.Owners > numOwners/2 || (l.hasHinted && x.level.Consistency != api.Consistency_ONE)
	return onMajority && !slices.ContainsFunc(x.losses, func(loss loss) bool { return loss.at <= l.end })
}

// mayBeOverwritten reports whether a write that began by the given time has x in its past.
func (k *keyHistory) mayBeOverwritten(x *write, by time.Duration) bool {
	for _, y := range k.writes {
		if y.Call <= int64(by) && (y.past.Contains(x.dot) || y.proposedPast.Contains(x.dot)) {
			return true
		}
	}
	return false
}
