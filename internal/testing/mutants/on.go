//go:build mutants

package mutants

var enabled Mutant

// Enabled reports whether m is the enabled mutant.
func Enabled(m Mutant) bool { return m == enabled }

// Enable makes m the only enabled mutant. None disables all mutants. Enable must not run
// concurrently with the code under test.
func Enable(m Mutant) { enabled = m }
