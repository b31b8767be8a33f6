package sim

import (
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// checkDigests checks that the digests in each node's memory and on its disk equal a scan.
func (w *world) checkDigests() {
	q := &core.RangeHashesRequest{Last: math.MaxUint64, Count: 64}
	for _, n := range w.presentNodes() {
		if n.process == nil {
			continue
		}
		n.checkVersions()
		scanned, restarted := must(n.replica().RangeHashes(q)), n.replica()
		mustNot(restarted.LoadDigests(w.digestLeafBytes))
		if !slices.Equal(scanned, must(n.process.Data.RangeHashes(q))) {
			w.history.violation(w, "the digests in the memory of %s differ from its records", n.name())
		}
		if !slices.Equal(scanned, must(restarted.RangeHashes(q))) {
			w.history.violation(w, "the stored digests of %s differ from its records", n.name())
		}
	}
}
