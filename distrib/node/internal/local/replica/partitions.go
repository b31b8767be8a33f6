package replica

import (
	"bytes"
	"errors"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Partition is the size of a partition of an ordered namespace.
type Partition struct {
	Key         []byte // see ring.PartitionOf
	Keys, Bytes int64  // including the dead keys that have not been reaped
}

// LargePartitions returns the partitions that have at least minKeys keys or minBytes bytes. It
// finds them among the digests that cannot be split further, so both limits must be far above the
// size of a digest. It misses a partition whose digest is unknown or whose range is damaged.
func (t *DigestTree) LargePartitions(minKeys, minBytes int64) (list []Partition) {
	t.root.eachDeepest(func(n *digestNode) {
		n.mu.Lock()
		sum, known := n.sum, n.state == leafKnown
		n.mu.Unlock()
		if !known || (sum.keys < minKeys && sum.bytes < minBytes) {
			return
		}
		if key := t.mainPartition(n); key != nil {
			list = append(list, Partition{key, sum.keys, sum.bytes})
		}
	})
	return list
}

// eachDeepest calls visit for the leaves below n that cannot be split.
func (n *digestNode) eachDeepest(visit func(*digestNode)) {
	if n.shift == minShift {
		visit(n)
	}
	children := n.children.Load()
	for i := 0; children != nil && i < len(children); i++ {
		children[i].eachDeepest(visit)
	}
}

// mainPartition returns the first partition in n that has more than a few keys, or nil.
func (t *DigestTree) mainPartition(n *digestNode) (partition []byte) {
	const fewKeys = 64
	keys := 0
	err := t.versions.scanVersions(n.first, n.last(), func(_ uint64, key []byte, _ core.Head) error {
		if !bytes.Equal(ring.PartitionOf(key), partition) {
			partition, keys = bytes.Clone(ring.PartitionOf(key)), 0
		}
		keys++
		if keys > fewKeys {
			return errPageEnd
		}
		return nil
	})
	if !errors.Is(err, errPageEnd) || t.store.isOrphan(partition) {
		return nil
	}
	return partition
}
