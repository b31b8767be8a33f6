// Package testenv assigns tests to tiers, and provides their tools, fixtures and seeds.
//
// There are three tiers, and each includes the one before it:
//
//	make test        go test -short                      needs only Go and a C compiler
//	make test-all    go test                             adds tests that call Slow or Tool
//	make acceptance  CAMBIUM_ACCEPTANCE=1 go test        adds tests that call Acceptance
package testenv

import (
	"os"
	"os/exec"
	"testing"
)

// Slow skips the test in short mode, which keeps it out of make test. The exception is make
// acceptance, which runs slow tests under the race detector in short mode.
func Slow(t testing.TB) {
	t.Helper()
	if testing.Short() && !isAcceptance() {
		t.Skip("slow test: runs in make test-all")
	}
}

// Acceptance skips the test unless make acceptance is running it.
func Acceptance(t testing.TB) {
	t.Helper()
	if !isAcceptance() {
		t.Skip("acceptance test: runs in make acceptance")
	}
}

// Size returns the size of a test's workload for the tier that is running: short in make test and
// under the race detector, long in make test-all, and acceptance in make acceptance.
func Size(short, long, acceptance int) int {
	switch {
	case testing.Short():
		return short
	case isAcceptance():
		return acceptance
	}
	return long
}

func isAcceptance() bool { return os.Getenv("CAMBIUM_ACCEPTANCE") != "" }

// Tool returns the path of an external program. It skips the test in short mode, and calls Missing
// if the program is not installed.
func Tool(t testing.TB, name string) string {
	t.Helper()
	if testing.Short() {
		t.Skipf("needs %s: runs in make test-all", name)
	}
	path, err := exec.LookPath(name)
	if err != nil {
		Missing(t, name+" (make test-all names the package to install)")
	}
	return path
}

// Missing skips a test whose prerequisite is not available. With CI=true it fails the test instead.
func Missing(t testing.TB, prerequisite string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf("missing prerequisite: %s", prerequisite)
	}
	t.Skipf("missing prerequisite: %s", prerequisite)
}
