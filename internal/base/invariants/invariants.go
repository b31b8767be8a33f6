// Package invariants enables expensive self-checks, such as recomputing derived state, poisoning
// freed buffers and checking key order on every step. The checks are on in builds with the
// "invariants" tag or the race detector.
//
//	if invariants.Enabled {
//		invariants.Check(a < b, "keys out of order: %d >= %d", a, b)
//	}
//
// The package has no state and is safe for concurrent use.
package invariants

import "fmt"

// Check panics with the formatted message if ok is false, whether or not Enabled is set. Use it
// only for conditions that a bug in Cambium can violate, not for bad input or corrupt files.
func Check(ok bool, format string, args ...any) {
	if !ok {
		panic("invariant violated: " + fmt.Sprintf(format, args...))
	}
}
