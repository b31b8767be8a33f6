package ring

import "github.com/cambiumdb/cambium/distrib"

// Floor is an upper bound on everything that reaping has removed from any key. It summarizes the
// removed state: a key without state may have had any version up to Version, and any writes up to
// Time. No field decreases, except a Time that came from clocks that have since been corrected. A
// Floor is part of the topology, so the JSON keys must not change.
type Floor struct {
	// Epoch is the epoch in which the latest reaping round published Time and Version. That round
	// removes no register that has promised a ballot from this epoch or a later one.
	Epoch uint64
	// Time bounds the timestamps and expiry times in the removed records and registers.
	Time distrib.Timestamp
	// Version bounds the versions of the removed registers. Every new write gets a higher version.
	Version uint64
	// Absent is the version of a key that has no register. It catches up with Version just before a
	// round removes anything.
	Absent uint64
	// Partial means that the round that set Absent skipped some ranges. A minority of a key's
	// owners may then have accepted a first write with a lower version.
	Partial bool `json:",omitempty"`
	// Minimum is above every version that was issued before the latest forced recovery or restore.
	// A register with a lower version is raised to it before it answers any operation.
	Minimum uint64 `json:",omitempty"`
	// Recovered is the time of that recovery or restore. The history of a register may lack any
	// write that began by then.
	Recovered distrib.Timestamp `json:",omitempty"`
}

// WithFloor returns a copy of v that has the floor f.
func (v *View) WithFloor(f Floor) *View {
	next := *v
	next.floor = f
	return &next
}

// Floor returns the floor of the view's topology. Views of the same epoch have the same floor.
func (v *View) Floor() Floor { return v.floor }
