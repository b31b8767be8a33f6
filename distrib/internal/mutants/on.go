//go:build mutants

package mutants

var there Bug

// On reports whether a bug is there.
func On(b Bug) bool { return b == there }

// Bring brings a bug back, or none. Nothing may run meanwhile.
func Bring(b Bug) { there = b }
