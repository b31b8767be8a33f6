package topology

import (
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

const (
	// versionMargin is more versions than one key can issue in years.
	versionMargin = 1 << 40
	// skewMargin is the margin for a clock that is at most this many microseconds behind the floor.
	// That happens if two nodes raise the versions at about the same time. A larger margin would
	// put the floor ahead of the clock for long, and a restore in that time would lower it.
	skewMargin = 10_000_000
)

// RaiseVersions returns a copy of t, in a new epoch, in which every key has a fencing version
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
	switch {
	case version > known:
	case known-version <= skewMargin && known > versionMargin:
		version = known + skewMargin
	default:
		version = known + versionMargin
	}
	f.Version, f.Absent, f.Minimum = version, version, version
	f.Recovered = distrib.TimestampOf(now)
	return &next
}

// SkipVersions returns a copy of t, in a new epoch, in which new writes get fencing versions above
// the time now in Unix microseconds. The version of a lost write is then not issued again. Unlike
// RaiseVersions, it leaves the version of a key unchanged until its next write, so clients notice
// only a gap. It adds only the small margin to a floor that is ahead of the clock, because after a
// power failure every node may call it.
func SkipVersions(t *core.Topology, now time.Time) *core.Topology {
	next := *t
	next.Epoch++
	next.Reaping.Floor.Version = max(t.Reaping.Floor.Version+skewMargin, uint64(max(now.UnixMicro(), 0)))
	return &next
}
