package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Value is the content of a register: the key's record with all siblings, and a history of recent
// writes. The slices of a Value are never modified in place.
type Value struct {
	// Version grows with every version that the register writes. It is the key's fencing token.
	Version uint64
	// ActorEpoch identifies the register as an actor in the record's clocks. See actorEpoch.
	ActorEpoch uint64
	// ReapedCounter bounds the counters of the dots that reaped registers of the key have issued.
	ReapedCounter uint64
	// LastCounter is the counter of the last dot that the register issued.
	LastCounter uint64
	Record      core.Record
	// History lists the recent writes in order, at most one per core.Sequence. Every entry that has
	// been evicted had a time at or before EvictedUpTo.
	History     []HistoryEntry
	EvictedUpTo distrib.Timestamp
	// Intent is nil unless a transaction holds the key.
	Intent *Intent

	floor uint64 // the next version must be above it; set by the proposer and not encoded
}

// nextVersion advances Version for a write.
func (v *Value) nextVersion() {
	if mutants.Enabled(mutants.RestartVersions) {
		v.floor = 0
	}
	v.Version = max(v.Version, v.floor) + 1
}

// VersionBytes is the approximate memory overhead of a version, excluding its value bytes.
const VersionBytes = 256

// Size returns the approximate memory use of v in bytes.
func (v *Value) Size() int {
	const entryBytes = 40
	bytes := VersionBytes + entryBytes*len(v.History)
	for i := range v.Record {
		bytes += VersionBytes + len(v.Record[i].Value.Data)
	}
	return bytes
}

// LargeBytes is the size from which a version makes a value too large to send with every promise.
const LargeBytes = 4 << 10

func (v *Value) isLarge() bool {
	return slices.ContainsFunc(v.Record, func(s distrib.Sibling) bool { return len(s.Value.Data) >= LargeBytes })
}

// actorEpoch is the ActorEpoch of a new register. All registers that a key has over time share it,
// so that a later one can overwrite the versions of an earlier one.
const actorEpoch = 1

// actor returns the actor that issues the register's dots. Its node ID is 0, which no node has.
func (v *Value) actor() vclock.Actor { return vclock.Actor{ActorEpoch: v.ActorEpoch} }

// firstValue returns the value from which a key without a register continues. f is the floor of the
// round's epoch, and data holds the versions in the replicas' records.
func firstValue(f ring.Floor, data core.Record) Value {
	v := emptyValue(f)
	// A live version with a register's dot shows that the register was not reaped, but was lost. A
	// write must not overwrite that version unless its context covers it.
	if slices.ContainsFunc(data, func(s distrib.Sibling) bool {
		return s.Dot.Actor == v.actor() && s.Dot.Counter < f.Minimum && !s.Value.Deleted && !s.Value.Expired(f.Time.Millis())
	}) {
		v.ReapedCounter = 0
	}
	return v
}

// unmergedWrites returns the versions in data that record neither contains nor has overwritten.
func unmergedWrites(record, data core.Record) (unmerged core.Record) {
	for _, s := range data {
		if !vclock.Covers(record, s.Dot) {
			unmerged = append(unmerged, s)
		}
	}
	return unmerged
}
