//go:build invariants || race

package invariants

// Enabled reports whether expensive self-checks are on. It is true in builds with the "invariants"
// tag or the race detector.
const Enabled = true
