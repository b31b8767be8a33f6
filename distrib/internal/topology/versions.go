package topology

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// versionMargin is more versions than one key can issue in years.
const versionMargin = 1 << 40

// RaiseVersions returns a copy of t, in a new epoch, in which every linearizable key has a version
// above any that was issued before now. That includes versions that no remaining node has seen, and
// those of a cluster from whose backup this one is restored. atLeast is the highest floor or
// version known from such a cluster, or 0.
//
// The new floor is the time in Unix microseconds. A key cannot issue a version every microsecond,
// so no version ever overtakes the clock. Unlike a fixed increment, this also holds if the same
// backup is restored twice. If the clock is evidently behind, RaiseVersions adds a margin instead.
func RaiseVersions(t *core.Topology, now time.Time, atLeast uint64) *core.Topology {
	next := *t
	next.Epoch++
	f := &next.Reaping.Floor
	version, known := uint64(max(now.UnixMicro(), versionMargin)), max(f.Version, atLeast)
	if version <= known {
		version = known + versionMargin
	}
	f.Version, f.Absent, f.Minimum = version, version, version
	return &next
}
