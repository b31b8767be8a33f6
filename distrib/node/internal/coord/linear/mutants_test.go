//go:build mutants

package linear

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// TestMutants requires the first seeds of TestContentionIsFair and TestFailover to detect each
// mutant.
func TestMutants(t *testing.T) {
	defer mutants.Enable(mutants.None)
	for i, mutant := range []mutants.Mutant{mutants.SkipTurns, mutants.SkipHoldback} {
		mutants.Enable(mutant)
		require.Greater(t, contentions[i].run(t, uint64(i)), maxIncrement, mutant)
	}
	mutants.Enable(mutants.SkipPings)
	require.Greater(t, slowestFailover(t, 0), maxFailover)
}

// TestReadMutants requires the scenarios of TestGetNeverReturnsLess to detect each mutant.
func TestReadMutants(t *testing.T) {
	defer mutants.Enable(mutants.None)
	for mutant, copies := range map[mutants.Mutant]int{mutants.ReadMinorityWrite: 1, mutants.ReadUnsyncedWrite: 2} {
		mutants.Enable(mutant)
		require.Empty(t, getAfterFailure(t, copies), mutant)
	}
	mutants.Enable(mutants.SwapWithoutQuery)
	require.Equal(t, register.Done, swapAfterEventualWrite(t).Verdict)
}
