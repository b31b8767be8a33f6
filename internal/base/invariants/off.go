//go:build !invariants && !race

package invariants

// Enabled reports whether expensive self-checks are on. It is false in this build.
const Enabled = false
