package replica

import (
	"errors"
	"fmt"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// scanOverheadBytes is the cost that Update adds to each scan, for its seek.
const scanOverheadBytes = 4 << 10

// Update computes the unknown digests and splits the oversized ones. From its first call on,
// writes maintain digests. It returns immediately if there is nothing to do. If it has to skip a
// range, it updates the others and returns core.ErrDamaged. Load must have succeeded.
//
// Update calls pace with the size of each scan. pace may block, and its error ends the call.
func (t *DigestTree) Update(pace func(bytes int) error) error {
	if !t.hasWork.Swap(false) {
		return nil
	}
	t.activate()
	if err := t.updateSubtree(&t.root, pace); err != nil {
		t.hasWork.Store(true)
		return fmt.Errorf("update range digests: %w", err)
	}
	return nil
}

// activate splits the root, and waits for the writes that have skipped the tree. The root
// never has a digest of its own, because its lock would serialize all writes.
func (t *DigestTree) activate() {
	t.locks.rangeMu.Lock()
	defer t.locks.rangeMu.Unlock()
	if t.Active() {
		return
	}
	root := t.lock(0)
	root.split()
	root.mu.Unlock()
	t.locks.awaitWrites()
}

// updateSubtree works depth first, so that only one split at a time leaves its children unknown.
func (t *DigestTree) updateSubtree(n *digestNode, pace func(bytes int) error) error {
	scanned, failed := t.updateLeaf(n)
	if scanned > 0 {
		if err := pace(scanned); err != nil {
			return err
		}
	}
	children := n.children.Load()
	for i := 0; children != nil && i < len(children); i++ {
		if err := t.updateSubtree(&children[i], pace); errors.Is(err, core.ErrDamaged) {
			failed = err
		} else if err != nil {
			return err
		}
	}
	return failed
}

// updateLeaf computes or splits n if it is a leaf that needs it, and returns the bytes scanned.
func (t *DigestTree) updateLeaf(n *digestNode) (scanned int, err error) {
	t.locks.rangeMu.Lock()
	defer t.locks.rangeMu.Unlock()
	if n.children.Load() != nil {
		return 0, nil
	}
	found, didScan, err := t.scanLeaf(n)
	if didScan {
		read := found.bytes
		if t.versions.coverage.Load().includes(n.first, n.last()) {
			read = found.keys * versionEntryBytes
		}
		scanned = scanOverheadBytes + int(min(read, 1<<30))
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case errors.Is(err, errOversized), n.state == leafKnown && t.oversized(n, n.sum):
		n.state = leafUnknown
		if err = t.storeLeaf(n); err == nil {
			n.split()
		}
	case err != nil:
		t.forget(n)
	case n.state == leafScanning: // otherwise the leaf was known, or was forgotten during the scan
		n.sum, n.state = n.sum.plus(found), leafKnown
		err = t.storeLeaf(n)
	}
	return scanned, err
}

var errOversized = errors.New("the leaf exceeds its size limit")

// scanLeaf returns the digest of the records of n in a snapshot, unless n is known. It blocks the
// leaf's writes only until the scan has its snapshot. Later writes accumulate in n.sum.
func (t *DigestTree) scanLeaf(n *digestNode) (found rangeDigest, didScan bool, err error) {
	n.mu.Lock()
	if n.state == leafKnown {
		n.mu.Unlock()
		return found, false, nil
	}
	unlock := sync.OnceFunc(n.mu.Unlock)
	defer unlock()
	n.sum, n.state = rangeDigest{}, leafScanning
	err = t.versions.scanVersions(n.first, n.last(), func(_ uint64, key []byte, h core.Head) error {
		unlock()
		if found = found.plus(digestOfHead(key, &h)); t.oversized(n, found) {
			return errOversized
		}
		return nil
	})
	return found, true, err
}

// storeLeaf makes the entry of a locked leaf match its state.
func (t *DigestTree) storeLeaf(n *digestNode) error {
	err := t.store.Apply([]core.Op{n.op()}, core.SyncLater)
	t.noteApplied(n, err)
	return err
}
