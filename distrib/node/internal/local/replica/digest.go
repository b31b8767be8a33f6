package replica

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of stored digests
//
// A 64-ary tree divides the high 64 bits of tokens. A leaf is known if it holds the digest of its
// records, and unknown otherwise. RangeHashes sums the known leaves, and scans the rest.
//
//  1. The tree starts as a root without children, which is always unknown. Writes then skip the
//     tree.
//  2. Update computes each unknown leaf from a scan, and stores it in core.SpaceDigest. It
//     replaces a leaf that exceeds the size limit by 64 unknown children.
//  3. A write adds the difference between the new and the old record to its leaf, and stores the
//     leaf in the same atomic batch as the record.
//  4. Load rebuilds the tree from the stored leaves. All other leaves are unknown.
//
// A wrong digest hides a difference from repair, so these invariants must hold:
//
//   - A stored leaf matches its records after every batch, and therefore after any crash. A batch
//     that changes a record also rewrites or deletes the stored leaf.
//   - No leaf that overlaps a lost range is known or stored. A quarantine drops those leaves, and
//     the scan of a lost range fails. A Rewriter can therefore ignore the tree.
//
// The lock order is keyLocks.rangeMu, then the stripes, then the leaves in token order. No leaf is
// locked during an fsync.

const (
	gridBits  = core.DigestGridBits
	rootShift = 64
	minShift  = rootShift - 5*gridBits // of the deepest leaves
)

// rangeDigest summarizes a set of records, as core.RangeHash does. Digests of disjoint sets add up.
type rangeDigest struct {
	keys, bytes int64
	hash        uint64
}

func (d rangeDigest) plus(o rangeDigest) rangeDigest {
	return rangeDigest{d.keys + o.keys, d.bytes + o.bytes, d.hash + o.hash}
}

func (d rangeDigest) minus(o rangeDigest) rangeDigest {
	return rangeDigest{d.keys - o.keys, d.bytes - o.bytes, d.hash - o.hash}
}

// digestOf returns the digest of one record, given the total length of its values.
func digestOf(key []byte, record core.Record, valueBytes int) rangeDigest {
	if len(record) == 0 { // the head at most shows that the key has a register
		return rangeDigest{}
	}
	return rangeDigest{1, int64(len(record)*len(key) + valueBytes), core.RecordHash(key, record)}
}

// digestOfHead returns the digest of a stored record. Any of its external values may have been
// loaded.
func digestOfHead(key []byte, h *core.Head) rangeDigest {
	n := 0
	for i := range h.Record {
		n += len(h.Record[i].Value.Data)
	}
	for _, m := range h.External {
		n += m.Bytes - len(h.Record[m.Sibling].Value.Data)
	}
	return digestOf(key, h.Record, n)
}

// DigestTree holds the digests of a replica. Its root has no children until Load has run.
type DigestTree struct {
	store    *recordStore
	locks    *keyLocks
	versions *VersionIndex

	root      digestNode
	leafBytes int64       // the size limit of a leaf
	hasWork   atomic.Bool // a leaf may be unknown or oversized
}

// leafState determines which records the sum of a leaf covers.
type leafState uint8

const (
	leafUnknown  leafState = iota // the sum is meaningless
	leafScanning                  // the sum covers the writes since the snapshot of a running scan
	leafKnown                     // the sum covers all records
)

// digestNode covers the 2^shift tokens that start at first. It is a leaf until it has children.
type digestNode struct {
	first    uint64
	children atomic.Pointer[[1 << gridBits]digestNode] // set once, with mu held

	mu     sync.Mutex // guards the fields below except shift, and orders the leaf's batches
	sum    rangeDigest
	state  leafState
	stored bool // the store may have an entry for the leaf
	shift  uint8
}

func (n *digestNode) last() uint64 { return n.first | (1<<n.shift - 1) }

// split gives a leaf unknown children.
func (n *digestNode) split() {
	children := new([1 << gridBits]digestNode)
	for i := range children {
		c := &children[i]
		c.shift = n.shift - gridBits
		c.first = n.first | uint64(i)<<c.shift
	}
	n.children.Store(children)
}

// leafOf returns the node that is currently the leaf of token.
func (n *digestNode) leafOf(token uint64) *digestNode {
	for children := n.children.Load(); children != nil; children = n.children.Load() {
		n = &children[(token-n.first)>>(n.shift-gridBits)]
	}
	return n
}

// Active reports whether the replica has begun to maintain digests. Writes must then update them.
func (t *DigestTree) Active() bool { return t.root.children.Load() != nil }

// lock locks and returns the leaf of token.
func (t *DigestTree) lock(token uint64) *digestNode {
	for {
		n := t.root.leafOf(token)
		n.mu.Lock()
		if n.children.Load() == nil {
			return n
		}
		n.mu.Unlock()
	}
}

// each calls visit in token order for the leaves that overlap a range. The leaf is locked during
// the call.
func (t *DigestTree) each(first, last uint64, visit func(n *digestNode)) {
	for {
		n := t.lock(first)
		visit(n)
		n.mu.Unlock()
		if n.last() >= last {
			return
		}
		first = n.last() + 1
	}
}

// oversized reports whether the leaf n must be split if its records have the digest d.
func (t *DigestTree) oversized(n *digestNode, d rangeDigest) bool {
	limit := t.leafBytes
	if n.shift == rootShift-gridBits { // a repair splits each of these ranges, so their digests would not help
		limit >>= gridBits
	}
	return d.bytes > limit && d.keys > 1 && n.shift > minShift
}

// forget makes a locked leaf unknown. Its stored entry remains until the leaf's next batch.
func (t *DigestTree) forget(n *digestNode) {
	n.state = leafUnknown
	t.hasWork.Store(true)
}

// A stored leaf has this format. All integers are big-endian.
//
//	key:   core.SpaceDigest, first token (8 bytes), shift (1 byte)
//	value: keys (8 bytes), bytes (8 bytes), hash (8 bytes)
const leafKeyBytes, leafValueBytes = 1 + 8 + 1, 3 * 8

var digestPrefix = []byte{byte(core.SpaceDigest)}

// op returns the operation that stores a known leaf, or deletes the entry of any other leaf.
func (n *digestNode) op() core.Op {
	b := core.AppendDigestKey(make([]byte, 0, leafKeyBytes+leafValueBytes), n.first, n.shift)
	if n.state != leafKnown {
		return core.Op{Key: b, Delete: true}
	}
	for _, v := range [...]uint64{uint64(n.sum.keys), uint64(n.sum.bytes), n.sum.hash} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	return core.Op{Key: b[:leafKeyBytes], Value: b[leafKeyBytes:]}
}

// noteApplied records the result of a batch that contained n.op().
func (t *DigestTree) noteApplied(n *digestNode, err error) {
	n.stored = err != nil || n.state == leafKnown
	switch {
	case err != nil: // the store has all or none of the batch, so only the sum is in doubt
		t.forget(n)
	case n.state == leafKnown && t.oversized(n, n.sum):
		t.hasWork.Store(true)
	}
}

// digestChange is the effect of replacing one record.
type digestChange struct {
	token uint64
	delta rangeDigest
}

// derive notes the difference between the two records, which apply adds to their leaf. A batch must
// change a key at most once.
func (t *DigestTree) derive(c *batch, ch *change) error {
	if !ch.writesHead || !t.Active() {
		return nil
	}
	n := 0
	for _, length := range ch.lengths {
		n += length
	}
	token := binary.BigEndian.Uint64(ch.headKey[len(t.store.prefix):])
	delta := digestOf(ch.key, ch.next.head.Record, n).minus(digestOfHead(ch.key, &ch.old.head))
	c.digestChanges = append(c.digestChanges, digestChange{token, delta})
	return nil
}

// apply writes c together with the leaves that it changes, with core.SyncLater.
func (t *DigestTree) apply(c *batch) error {
	slices.SortFunc(c.digestChanges, func(a, b digestChange) int { return cmp.Compare(a.token, b.token) })
	leaves := make([]*digestNode, 0, 8)
	for _, d := range c.digestChanges {
		if len(leaves) == 0 || d.token > leaves[len(leaves)-1].last() {
			leaves = append(leaves, t.lock(d.token))
		}
		n := leaves[len(leaves)-1]
		n.sum = n.sum.plus(d.delta)
	}
	for _, n := range leaves {
		if n.stored {
			c.ops = append(c.ops, n.op())
		}
	}
	err := t.store.Apply(c.ops, core.SyncLater)
	for _, n := range leaves {
		t.noteApplied(n, err)
		n.mu.Unlock()
	}
	return err
}

// forgetRange stops the use of the digests whose first token lies between first and last,
// inclusive, until Update has computed them again. It does not access the store.
func (t *DigestTree) forgetRange(first, last uint64) {
	t.each(first, last, func(n *digestNode) {
		if n.first >= first {
			t.forget(n)
		}
	})
}

// ForgetLost forgets the digests that cover a lost record. Call it before a quarantine ends.
func (t *DigestTree) ForgetLost() {
	for _, s := range t.store.lost().Records {
		t.each(s.First, s.Last, t.forget)
	}
}

// deleteRange forgets the leaves that overlap a range, and deletes their entries. The caller must
// hold rangeMu, which keeps them unknown.
func (t *DigestTree) deleteRange(first, last uint64) error {
	if !t.Active() {
		return nil
	}
	t.each(first, last, t.forget)
	lower, upper := core.TokenBounds(digestPrefix, t.root.leafOf(first).first, last)
	return t.store.DeleteRange(lower, upper, core.SyncLater)
}

// drop is like deleteRange for a backfill, but returns the deletions. It includes entries that are
// already deleted, because a dropped tail could bring those back.
func (t *DigestTree) drop(first, last uint64) (ops []core.Op) {
	if !t.Active() || mutants.Enabled(mutants.KeepDigestsInBackfill) {
		return nil
	}
	t.each(first, last, func(n *digestNode) {
		t.forget(n)
		ops = append(ops, n.op())
	})
	return ops
}

// Load reads the stored digests. The replica with core.DataPrefix must call it before its
// first write, and no other replica may call it. Update will split a digest that covers more
// than leafBytes.
func (t *DigestTree) Load(leafBytes int64) error {
	valid := true
	t.leafBytes = leafBytes
	t.hasWork.Store(true)
	lower, upper := core.TokenBounds(digestPrefix, 0, math.MaxUint64)
	err := t.store.Scan(lower, upper, func(key, value []byte) error {
		valid = valid && t.loadLeaf(key, value)
		return nil
	})
	if err == nil && !valid { // digests can be computed again, so the node starts without them
		t.root.children.Store(nil)
		err = t.store.DeleteRange(lower, upper, core.SyncLater)
	}
	if err != nil {
		return fmt.Errorf("load range digests: %w", err)
	}
	return nil
}

// loadLeaf adds a stored leaf to the tree. It returns false if the entry is malformed or overlaps
// an earlier one.
func (t *DigestTree) loadLeaf(key, value []byte) bool {
	if len(key) != leafKeyBytes || len(value) != leafValueBytes {
		return false
	}
	first, shift := binary.BigEndian.Uint64(key[1:]), key[leafKeyBytes-1]
	n := t.root.leafOf(first)
	for n.shift > max(shift, minShift) && !n.stored {
		n.split()
		n = n.leafOf(first)
	}
	if n.first != first || n.shift != shift || n == &t.root {
		return false
	}
	field := func(i int) uint64 { return binary.BigEndian.Uint64(value[8*i:]) }
	n.sum, n.state, n.stored = rangeDigest{int64(field(0)), int64(field(1)), field(2)}, leafKnown, true
	return true
}
