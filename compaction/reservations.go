package compaction

import (
	"fmt"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// Reservations prevents concurrent compactions from conflicting. In its first input level, a plan
// reserves the key range of its inputs from that level. In each deeper level, down to its output
// level, it reserves the key range of all its inputs. Two plans cannot reserve overlapping ranges
// in the same level.
//
// The zero value has no reservations. All methods are safe for concurrent use.
type Reservations struct {
	mu   sync.Mutex // guards held; no other mutex is acquired while it is held
	held []reservation

	damage Damage // see Avoiding
}

type reservation struct {
	plan    *Plan
	from    int      // first level
	through int      // last level
	first   keyRange // range reserved in level from
	keys    keyRange // range reserved in the deeper levels
}

func reservationOf(p *Plan) reservation {
	r := reservation{plan: p, from: p.Output, through: p.Output}
	for i, in := range p.Inputs {
		keys := p.keysOf(in)
		if i == 0 || in.Level < r.from {
			r.from = in.Level
			r.first = keys
		}
		r.through = max(r.through, in.Level)
		if i > 0 {
			keys = r.keys.union(keys)
		}
		r.keys = keys
	}
	return r
}

// in returns the key range that r reserves in level, which must be between r.from and r.through.
func (r reservation) in(level int) keyRange {
	if level == r.from {
		return r.first
	}
	return r.keys
}

// excludes reports whether r removes a damaged table, and o depends on that table in any level.
// Another removal counts the table's blob references; see blobRefsOfDamaged. A purge drops the
// entries that the table hides. Without the exclusion, those entries would reappear after the
// removal, and vanish when the purge ends.
func (r reservation) excludes(o reservation) bool {
	return r.plan.DropIfDeleted && (o.plan.DropIfDeleted || (o.plan.purge && r.keys.overlaps(o.keys)))
}

func (r reservation) conflicts(o reservation) bool {
	if r.excludes(o) || o.excludes(r) {
		return true
	}
	for level := max(r.from, o.from); level <= min(r.through, o.through); level++ {
		if r.in(level).overlaps(o.in(level)) {
			return true
		}
	}
	return false
}

// Reserve reserves the key ranges of plan and returns true. If they conflict with an existing
// reservation, it reserves nothing and returns false. After a successful call, the caller must pass
// the same plan to Release.
func (r *Reservations) Reserve(plan *Plan) bool {
	want := reservationOf(plan)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, h := range r.held {
		if h.conflicts(want) {
			return false
		}
	}
	r.held = append(r.held, want)
	return true
}

// Release removes the reservation of plan. It does nothing if plan is not reserved.
func (r *Reservations) Release(plan *Plan) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, h := range r.held {
		if h.plan == plan {
			r.held = append(r.held[:i], r.held[i+1:]...)
			return
		}
	}
}

// Len returns the number of reserved plans.
func (r *Reservations) Len() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.held)
}

// Verify checks plan against v, the version to which its edit is about to be applied. The plan must
// still be reserved, its inputs must still be in their levels, and no other table may overlap its
// data in the levels that the data moves into or through. An error indicates a bug in Cambium, and
// the caller must not apply the edit.
func (r *Reservations) Verify(plan *Plan, v *manifest.Version) error {
	want := reservationOf(plan)
	r.mu.Lock()
	held := false
	for _, h := range r.held {
		if h.plan == plan {
			held = true
		} else if h.conflicts(want) {
			r.mu.Unlock()
			return fmt.Errorf("compaction %s overlaps the concurrent compaction %s", plan, h.plan)
		}
	}
	r.mu.Unlock()
	if !held {
		return fmt.Errorf("compaction %s has no reservation", plan)
	}
	inputs := make(map[uint64]bool)
	for _, in := range plan.Inputs {
		present := make(map[uint64]bool)
		for _, t := range v.Levels[in.Level] {
			present[t.Num] = true
		}
		for _, t := range in.Tables {
			inputs[t.Num] = true
			if !present[t.Num] {
				return fmt.Errorf("compaction %s: input table %06d is no longer in L%d", plan, t.Num, in.Level)
			}
		}
	}
	for level := want.from + 1; level <= plan.Output; level++ {
		passing := plan.rangesThrough(level)
		for _, t := range v.Levels[level] {
			if !inputs[t.Num] && slices.ContainsFunc(passing, rangeOf(t).overlaps) {
				return fmt.Errorf("compaction %s: table %06d %s in L%d overlaps the compaction but is not one of its inputs", plan, t.Num, rangeOf(t), level)
			}
		}
	}
	return nil
}

// rangesThrough returns the key ranges that the plan moves into or through level. These are the
// ranges of the inputs from higher levels or, for the output level, of all inputs.
func (p *Plan) rangesThrough(level int) []keyRange {
	var out []keyRange
	for _, in := range p.Inputs {
		switch {
		case p.TrivialMove:
			for _, t := range in.Tables {
				out = append(out, rangeOf(t))
			}
		case in.Level < level || level == p.Output:
			keys := p.clipOf(in).rangeOf(in.Tables)
			if len(out) > 0 {
				keys = keys.union(out[0])
			}
			out = []keyRange{keys}
		}
	}
	return out
}

// Avoiding returns a snapshot of r for the functions that pick plans. With it, they also pick no
// plan that reads a file in d. r may be nil.
func (r *Reservations) Avoiding(d Damage) *Reservations {
	out := &Reservations{}
	if r != nil {
		out = r.Clone()
	}
	out.damage = d
	return out
}

// avoided returns the argument of the call to Avoiding that returned r, if any. r may be nil.
func (r *Reservations) avoided() Damage {
	if r == nil {
		return nil
	}
	return r.damage
}

// canReserve reports whether Reserve would currently succeed for plan, and plan reads no table that
// r avoids. r may be nil.
func (r *Reservations) canReserve(plan *Plan) bool {
	if r == nil {
		return true
	}
	if r.damage.Blocks(plan) {
		return false
	}
	want := reservationOf(plan)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, h := range r.held {
		if h.conflicts(want) {
			return false
		}
	}
	return true
}

// isReserved reports whether a reservation in level overlaps t, or r avoids t. r may be nil.
func (r *Reservations) isReserved(level int, t *manifest.Table) bool {
	if r == nil {
		return false
	}
	if r.damage.has(t) {
		return true
	}
	keys := rangeOf(t)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, h := range r.held {
		if h.from <= level && level <= h.through && h.in(level).overlaps(keys) {
			return true
		}
	}
	return false
}
