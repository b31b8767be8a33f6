//go:build mutants

package engine_test

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

func init() {
	flag.Func("mutant", "enable the mutant with this number", func(s string) error {
		n, err := strconv.ParseUint(s, 10, 8)
		mutants.Enable(mutants.Mutant(n))
		return err
	})
}

// TestMutants enables each of the engine's mutants in turn, and requires the metamorphic test or
// the fault campaign to fail. Each run is a separate process.
func TestMutants(t *testing.T) {
	self, err := os.Executable()
	require.NoError(t, err)
	for m := mutants.DropTombstoneAboveLastLevel; m < mutants.Count; m++ {
		t.Run(m.String(), func(t *testing.T) {
			t.Parallel()
			test := "TestMetamorphic"
			if m >= mutants.SkipUnreadableBlocks {
				test = "TestFaultCampaign"
			}
			out, _ := exec.Command(self, "-test.run", test+"$", "-test.failfast", "-test.timeout", "5m",
				"-histories", "2000", "-mutant", fmt.Sprint(uint8(m))).CombinedOutput()
			require.Contains(t, string(out), "--- FAIL: "+test, "the mutant was not detected")
			t.Logf("%.300s", out)
		})
	}
}
