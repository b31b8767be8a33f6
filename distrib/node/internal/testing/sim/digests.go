package sim

import (
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// ringHashes returns the hashes with which a repair of the whole ring begins.
func ringHashes(r *replica.Replica) []core.RangeHash {
	return must(r.Digests.RangeHashes(&core.RangeHashesRequest{Last: math.MaxUint64, Count: 64}))
}

// checkDigests checks that the digests in each node's memory and on its disk equal a scan.
func (w *world) checkDigests() {
	for _, n := range w.presentNodes() {
		if n.process == nil {
			continue
		}
		n.checkDisk(n.store)
		if !slices.Equal(ringHashes(n.replica()), ringHashes(n.process.Data)) {
			w.history.violation(w, "the digests in the memory of %s differ from its records", n.name())
		}
	}
}

// checkStoredDigests checks that the digests on one of the node's disks match its records.
func (n *node) checkStoredDigests(disk core.Store) {
	restarted := n.replicaOn(disk)
	mustNot(restarted.Digests.Load(n.w.digestLeafBytes))
	if restarted.Digests.Active() && !slices.Equal(ringHashes(n.replicaOn(disk)), ringHashes(restarted)) {
		n.w.history.violation(n.w, "the stored digests of %s differ from its records", n.name())
	}
}
