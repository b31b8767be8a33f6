//go:build mutants

package mutants

var there Mutant

// Enabled reports whether a bug is there.
func Enabled(b Mutant) bool { return b == there }

// Enable brings a bug back, or none. Nothing may run meanwhile.
func Enable(b Mutant) { there = b }
