//go:build !mutants

package mutants

// On reports whether a bug is there.
func On(Bug) bool { return false }
