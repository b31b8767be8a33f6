//go:build mutants

package repair

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

func TestMutants(t *testing.T) {
	defer mutants.Enable(mutants.None)
	mutants.Enable(mutants.SkipInterruptedFile)
	require.False(t, scrubFindsDamage(t))

	mutants.Enable(mutants.ForgetDelegatedRange)
	require.Positive(t, marksLostInDelegation(t))

	mutants.Enable(mutants.AssumeRegistersCovered)
	found, _ := scanOverwrittenRegisters(t)
	require.Less(t, found, unannounced)
}
