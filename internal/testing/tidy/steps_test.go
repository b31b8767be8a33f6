package tidy

import (
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestStepsThatRunNothingFail checks that make acceptance and make soak do not report a step as
// passed if it has run no test.
func TestStepsThatRunNothingFail(t *testing.T) {
	testenv.Tool(t, "make")
	for command, want := range map[string]string{
		"make acceptance STEPS=engine":                        "unknown step engine", // a directory is an up-to-date target
		"CGO_ENABLED=0 make acceptance STEPS=acceptance-race": "the race detector needs cgo",
		"GO=true .ci/soak 'chaos-3 chaos-5'":                  "unknown step chaos-3 chaos-5",
	} {
		t.Run(command, func(t *testing.T) {
			cmd := exec.Command("sh", "-c", command)
			cmd.Dir = root
			cmd.Env = append(os.Environ(), "MAKEFLAGS=") // ignore the arguments of the make that runs this test
			out, err := cmd.CombinedOutput()
			require.Error(t, err, "%s", out)
			require.Contains(t, string(out), want)
		})
	}
}
