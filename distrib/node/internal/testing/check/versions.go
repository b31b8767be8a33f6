package check

import (
	"cmp"
	"slices"
)

// checkVersions checks that versions can serve as fencing tokens, whatever the clocks do.
//
// If step a ended before step b began, the version of b is at least that of a. It is greater if b
// is a write that was applied. No two applied writes have the same version. Deletion and reaping
// make no difference. A key starts at version 0. Writes without a version are ignored,
// so the caller must check that each linearizable write has one.
func (k *keyHistory) checkVersions() {
	steps := slices.DeleteFunc(slices.Clone(k.steps), func(s *Step) bool {
		return s.Outcome != OK || s.Eventual || (s.Version == 0 && s.writes() && !s.Mismatch)
	})
	ended := slices.Clone(steps)
	slices.SortStableFunc(ended, func(a, b *Step) int { return cmp.Compare(a.Return, b.Return) })
	highest, writers := &Step{}, map[uint64]*Step{}
	for _, s := range steps {
		for ; len(ended) > 0 && ended[0].Return < s.Call; ended = ended[1:] {
			if ended[0].Version > highest.Version {
				highest = ended[0]
			}
		}
		applied := s.writes() && !s.Mismatch
		if s.Version < highest.Version || (applied && s.Version == highest.Version) {
			k.report(s.Op, "version did not grow: %s has version %d, but %s had %d", s.timed(), s.Version, highest.timed(), highest.Version)
		}
		if !applied {
			continue
		}
		if other := writers[s.Version]; other != nil {
			k.report(s.Op, "version reused: %s and %s both have version %d", other.timed(), s.timed(), s.Version)
		}
		writers[s.Version] = s
	}
}
