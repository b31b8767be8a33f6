package sim

import (
	"math"
	"reflect"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// hasUpgrade reports whether a seed starts at the previous cluster version. Its nodes may also
// restart without an index of versions, which they then build under load.
func hasUpgrade(seed uint64) bool { return seed%13 >= 10 }

// upgradeRepairRate makes that build take seconds, so that faults interrupt it.
const upgradeRepairRate = 32 << 10

// dropVersions deletes the index of versions of a stopped node, unless its store is damaged. A
// directory is in that state if release 0.3.0 has stopped just after an upgrade was finalized.
func (n *node) dropVersions() {
	if lost := lostOn(copyOf(n.store)); n.corruption == nil && lost.Empty() && !n.hasGarbledData() && !n.store.Full {
		mustNot(n.store.DeleteRange([]byte{byte(core.SpaceVersion)}, []byte{byte(core.SpaceVersion) + 2}, core.SyncNow))
	}
}

// finalizeUpgrade raises the cluster version, as soon as the metadata store is available.
func (w *world) finalizeUpgrade() {
	switch {
	case w.loadStopped():
	case !w.meta.available():
		w.after(100*time.Millisecond, w.finalizeUpgrade)
	default:
		next := *w.meta.topology
		next.Version = version.Supported().Max
		next.Epoch++
		w.publish(&next)
	}
}

// checkVersions checks that the index of versions on one of the node's disks matches its records.
func (n *node) checkVersions(disk core.Store, lost damage.Tokens) {
	plain, indexed := n.replicaOn(disk), n.replicaOn(disk)
	mustNot(indexed.Versions.Load(disk))
	all := damage.Tokens{{Last: math.MaxUint64}}
	for _, span := range all.Without(indexed.Versions.Unindexed()).Without(lost) {
		q := &core.KeysRequest{First: span.First, Last: span.Last, Content: core.ListVersions, Acceptor: core.AcceptorWanted, Limit: math.MaxInt}
		if !reflect.DeepEqual(must(plain.Keys(q)), must(indexed.Keys(q))) {
			n.w.history.violation(n.w, "the index of versions of %s differs from its records", n.name())
		}
	}
}
