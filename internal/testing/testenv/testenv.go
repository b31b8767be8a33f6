// Package testenv assigns tests to tiers, and provides their tools, fixtures and seeds.
//
// Three tiers run Go tests, and each enables the tests of the one before it:
//
//	make test        go test -short                  needs only Go and a C compiler
//	make test-all    go test                         adds tests that call Slow or Tool
//	make acceptance  CAMBIUM_ACCEPTANCE=1 go test    adds tests that call Acceptance
//
// The campaign make soak sets CAMBIUM_SOAK=1, which also enables the tests that call Soak. It runs
// only the tests that the steps in .ci/soak name.
package testenv

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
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

// Acceptance skips the test unless make acceptance or make soak is running it.
func Acceptance(t testing.TB) {
	t.Helper()
	if !isAcceptance() {
		t.Skip("acceptance test: runs in make acceptance")
	}
}

// Soak skips the test unless make soak is running it.
func Soak(t testing.TB) {
	t.Helper()
	if !isSoak() {
		t.Skip("soak test: runs in make soak")
	}
}

// Size returns the size of a test's workload for the tier that is running. The arguments are in the
// order of the tiers, and the last one also applies to all later tiers. Short mode selects the
// first size in every tier.
func Size(sizes ...int) int {
	tier := 1
	switch {
	case testing.Short():
		tier = 0
	case isSoak():
		tier = 3
	case isAcceptance():
		tier = 2
	}
	return sizes[min(tier, len(sizes)-1)]
}

func isAcceptance() bool { return os.Getenv("CAMBIUM_ACCEPTANCE") != "" || isSoak() }

func isSoak() bool { return os.Getenv("CAMBIUM_SOAK") != "" }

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

// Linux skips the test on other operating systems. feature names the part of Linux that it needs.
func Linux(t testing.TB, feature string) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skipf("needs Linux for %s", feature)
	}
}

// Missing skips a test whose prerequisite is not available. With CI=true it fails the test instead.
func Missing(t testing.TB, prerequisite string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf("missing prerequisite: %s", prerequisite)
	}
	t.Skipf("missing prerequisite: %s", prerequisite)
}

// ClearSettings removes the settings of kvctl and kvnode from the environment, so that a test never
// reaches a developer's own cluster. It keeps the variables that control the tests.
func ClearSettings() {
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		setting, ok := strings.CutPrefix(name, "CAMBIUM_")
		if ok && setting != "ACCEPTANCE" && setting != "SOAK" && !strings.HasPrefix(setting, "TEST_") {
			_ = os.Unsetenv(name)
		}
	}
}
