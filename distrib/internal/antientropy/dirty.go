package antientropy

import (
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/RoaringBitmap/roaring/v2"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// slotBits is how finely what may differ is known: 2^slotBits slots of tokens of equal width.
const slotBits = 16

// dirtyKey is where the slots are kept.
var dirtyKey = []byte{byte(core.SpaceMeta), 'd', 'i', 'r', 't', 'y'}

// DirtySet is the slots of tokens in which replicas may differ, since a write did not reach all of them, a hint was
// refused, or a node came back from a crash. It is kept in a node's store. All methods may be called by many
// goroutines at once.
//
// The slot of a key that was marked is dirty until a comparison of it that was begun some time after that: what was on its way to a node
// may come behind one that begins at once.
type DirtySet struct {
	store core.Store
	now   func() time.Time

	saves sync.Mutex // held by who stores the slots; before mu

	mu       sync.Mutex // guards what follows
	slots    *roaring.Bitmap
	young    [2]*roaring.Bitmap // marked since aged, and before that; a comparison leaves them
	aged     time.Time
	compared []TokenRange // that are being compared now; each is as dirty as if it were in slots
	changes  int          // how often slots were changed
	saved    int          // how many of the changes are stored
}

// OpenDirty reads what the store of a node says may differ. now is a clock; nil: the real one.
func OpenDirty(store core.Store, now func() time.Time) (*DirtySet, error) {
	if now == nil {
		now = time.Now
	}
	d := &DirtySet{store: store, now: now, slots: roaring.New(), young: [2]*roaring.Bitmap{roaring.New(), roaring.New()}, aged: now()}
	b, err := store.Get(dirtyKey)
	if errors.Is(err, core.ErrNotFound) {
		return d, nil
	}
	if err == nil {
		err = d.slots.UnmarshalBinary(b)
	}
	if err == nil && !d.slots.IsEmpty() && d.slots.Maximum() >= 1<<slotBits {
		err = fmt.Errorf("slot %d, want less than %d", d.slots.Maximum(), 1<<slotBits)
	}
	if err != nil {
		return nil, fmt.Errorf("dirty slots: %w", err)
	}
	return d, nil
}

// Mark notes that the replicas of a token, its top half, may differ. It is durable within a second.
func (d *DirtySet) Mark(token uint64) error {
	return d.change(func() bool {
		d.age()
		return d.young[0].CheckedAdd(slotOf(token))
	})
}

// MarkAll notes that anything may differ: the node came back from a crash.
func (d *DirtySet) MarkAll() error { return d.MarkRange(TokenRange{0, 1<<64 - 1}) }

// age has the next comparison of what was marked long enough ago be the last one. d.mu is held.
func (d *DirtySet) age() {
	if now := d.now(); now.Sub(d.aged) >= settled {
		d.slots.Or(d.young[1])
		d.young = [2]*roaring.Bitmap{roaring.New(), d.young[0]}
		d.aged = now
	}
}

// MarkRange notes that replicas may differ anywhere in slots. Nothing is on its way to a node there that this one has sent.
func (d *DirtySet) MarkRange(list ...TokenRange) error {
	return d.change(func() bool {
		for _, s := range list {
			add(d.slots, s)
		}
		return true
	})
}

// BeginRepair says that slots are about to be compared: Next leaves them out, but for those of keys that were marked lately, or are from now on. They
// stay dirty until End, and so they are after a crash.
func (d *DirtySet) BeginRepair(s TokenRange) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.age()
	d.slots.RemoveRange(uint64(slotOf(s.First)), uint64(slotOf(s.Last))+1)
	d.compared = append(d.compared, s)
}

// EndRepair says that comparisons that were begun have ended, and whether all nodes that hold these slots hold the same now. Else they
// may differ still.
func (d *DirtySet) EndRepair(same bool, list ...TokenRange) error {
	return d.change(func() bool {
		for _, s := range list {
			i := slices.Index(d.compared, s)
			d.compared = slices.Delete(d.compared, i, i+1)
			if !same {
				add(d.slots, s)
			}
		}
		return len(list) > 0
	})
}

// all are the dirty slots, with those that are being compared. d.mu is held.
func (d *DirtySet) all() *roaring.Bitmap {
	all := d.due()
	if len(d.compared) == 0 {
		return all
	}
	all = all.Clone()
	for _, s := range d.compared {
		add(all, s)
	}
	return all
}

// due are those that are to be compared. d.mu is held.
func (d *DirtySet) due() *roaring.Bitmap {
	if d.young[0].IsEmpty() && d.young[1].IsEmpty() {
		return d.slots
	}
	return roaring.FastOr(d.slots, d.young[0], d.young[1])
}

func add(b *roaring.Bitmap, s TokenRange) {
	b.AddRange(uint64(slotOf(s.First)), uint64(slotOf(s.Last))+1)
}

// change makes a change of the slots, which do reports, and returns when it is stored: with all that came before it is.
func (d *DirtySet) change(do func() bool) error {
	d.mu.Lock()
	if do() {
		d.changes++
	}
	mine, stored := d.changes, d.saved
	d.mu.Unlock()
	if stored >= mine {
		return nil
	}
	d.saves.Lock()
	defer d.saves.Unlock()
	return d.save(mine)
}

// save writes the slots unless the first changes of them are stored. d.saves is held.
func (d *DirtySet) save(first int) error {
	d.mu.Lock()
	if d.saved >= first { // with those of another, who waited less
		d.mu.Unlock()
		return nil
	}
	all := d.changes
	slots := d.all()
	slots.RunOptimize()
	b, err := slots.ToBytes()
	d.mu.Unlock()
	if err == nil {
		err = d.store.Apply([]core.Op{{Key: dirtyKey, Value: b}}, core.SyncSoon)
	}
	if err != nil {
		return fmt.Errorf("save dirty slots: %w", err)
	}
	d.mu.Lock()
	d.saved = all
	d.mu.Unlock()
	return nil
}

// TokenRange are the tokens, by their top halves, from First to Last, both included, of one slot or several.
type TokenRange struct{ First, Last uint64 }

// slotRange is the slot that token lies in.
func slotRange(token uint64) TokenRange {
	first := token &^ (1<<(64-slotBits) - 1)
	return TokenRange{first, first | (1<<(64-slotBits) - 1)}
}

// Next returns the first dirty slots at or behind token that lie side by side and are to be compared; ok is false where
// there are none.
func (d *DirtySet) Next(token uint64) (s TokenRange, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	due := d.due()
	it := due.Iterator()
	it.AdvanceIfNeeded(slotOf(token))
	if !it.HasNext() {
		return TokenRange{}, false
	}
	first := it.Next()
	before := due.Rank(first)
	gap := sort.Search(1<<slotBits-int(first), func(n int) bool { // the first so far behind it that is not dirty
		return due.Rank(first+uint32(n))-before < uint64(n)
	})
	last := first + uint32(gap) - 1
	return TokenRange{uint64(first) << (64 - slotBits), slotRange(uint64(last) << (64 - slotBits)).Last}, true
}

// Count is how many slots are dirty, of 65,536.
func (d *DirtySet) Count() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return int(d.all().GetCardinality())
}

func slotOf(token uint64) uint32 { return uint32(token >> (64 - slotBits)) }
