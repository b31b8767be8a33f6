package sim

import (
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// ringHashes returns the hashes with which a repair of the whole ring begins.
func ringHashes(r *replica.Replica) []core.RangeHash {
	return must(r.RangeHashes(&core.RangeHashesRequest{Last: math.MaxUint64, Count: 64}))
}

// checkDigests checks that the digests in each node's memory and on its disk equal a scan.
func (w *world) checkDigests() {
	for _, n := range w.presentNodes() {
		if n.process == nil {
			continue
		}
		n.checkDisk()
		if !slices.Equal(ringHashes(n.replica()), ringHashes(n.process.Data)) {
			w.history.violation(w, "the digests in the memory of %s differ from its records", n.name())
		}
	}
}

// checkDisk checks that the node's stored versions and digests match its records.
func (n *node) checkDisk() {
	n.checkVersions()
	n.checkStoredDigests()
}

func (n *node) checkStoredDigests() {
	restarted := n.replica()
	mustNot(restarted.LoadDigests(n.w.digestLeafBytes))
	if !slices.Equal(ringHashes(n.replica()), ringHashes(restarted)) {
		n.w.history.violation(n.w, "the stored digests of %s differ from its records", n.name())
	}
}
