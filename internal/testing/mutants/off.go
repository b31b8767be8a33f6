//go:build !mutants

package mutants

// Enabled always returns false in builds without the tag "mutants".
func Enabled(Mutant) bool { return false }
