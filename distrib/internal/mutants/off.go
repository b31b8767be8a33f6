//go:build !mutants

package mutants

// On reports whether a bug is there.
func Enabled(Mutant) bool { return false }
