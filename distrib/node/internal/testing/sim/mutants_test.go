//go:build mutants

package sim

import (
	"runtime/debug"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// seedsFor saves running the seeds whose workload rarely or never reaches a mutant.
var seedsFor = map[mutants.Mutant]func(seed uint64) bool{
	mutants.BackfillVersionsFirst:     hasCrashesInRebuilds,
	mutants.HashPageWithoutVersions:   hasBackup,
	mutants.BackUpByTimestamp:         hasBackup,
	mutants.ReserveEachAttempt:        hasOnlyEventualKeys, // a linearizable key would detect it first
	mutants.StoreExpiredTicket:        func(seed uint64) bool { return seed%4 == 0 },
	mutants.ReadMinorityWrite:         hasMinorityWrites,
	mutants.JoinStartedBatch:          hasFloods,
	mutants.WatchOnlyWakeUps:          hasWatchers,
	mutants.IgnoreDroppedTail:         hasDamagedTails,
	mutants.ReadUnindexedVersions:     hasUpgrade,
	mutants.TrustSalvagedVersions:     hasCorruption,
	mutants.KeepVersionsOfLostRecords: hasCorruption,
	mutants.KeepDigestsOfLostRecords:  hasCorruption,
	mutants.TrustSalvagedDigests:      hasCorruption,
	mutants.TrustFirstDamagedKey:      hasPartition,
	mutants.SkipPageSync:              hasBackup,
	mutants.ReapSkippedKeys:           hasManyNodes,
	mutants.AgeCopyFromEnd:            hasStaleReaders,
	mutants.RestartCopyAge:            hasStaleReaders,
	mutants.ServeExpiredCopy:          hasStaleReaders,
	mutants.ShareCopyAcrossLevels:     hasStaleReaders,
}

// txnMutants lists the mutants of transactions that the simulator detects within a few seeds. The
// exploration in package model/txn detects all mutants except the first.
var txnMutants = []mutants.Mutant{
	mutants.GetTrustsVerdict, mutants.HoldOnlyWrittenKeys, mutants.SnapshotIgnoresVersions, mutants.SnapshotReadsOnce,
	mutants.IntendIgnoresHistory, mutants.CommitIgnoresSlotVersion, mutants.AbortLeavesSlot, mutants.ResolveAnyAttempt,
	mutants.PutIgnoresIntent, mutants.GetIgnoresIntent,
}

func hasCorruption(seed uint64) bool {
	return slices.Contains(newWorld(Options{Seed: seed}).faultKinds, corrupt)
}

func hasCrashesInRebuilds(seed uint64) bool {
	kinds := newWorld(Options{Seed: seed}).faultKinds
	return slices.Contains(kinds, crash) && slices.Contains(kinds, wipe)
}

func hasOnlyEventualKeys(seed uint64) bool {
	for _, mode := range newWorld(Options{Seed: seed}).modes {
		if mode != eventual {
			return false
		}
	}
	return true
}

// TestMutants enables each mutant in turn and requires that one of the first 1000 seeds, exactly as
// TestSeeds runs them, fails with the mutant and passes without it.
func TestMutants(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(1000)) // most allocations are short-lived
	list := slices.Clone(txnMutants)
	for mutant := mutants.None + 1; mutant < mutants.NumSimulated; mutant++ {
		list = append(list, mutant)
	}
	for _, mutant := range list {
		t.Run(mutant.String(), func(t *testing.T) {
			found := tally{only: seedsFor[mutant]}
			if slices.Contains(txnMutants, mutant) {
				found.only = hasTransactions
			}
			mutants.Enable(mutant)
			found.run(1, 1001)
			mutants.Enable(mutants.None)
			require.NotNil(t, found.failure, "not found in 1000 seeds")
			t.Logf("found by seed %d: %s", found.seed, found.failure.Violations[0])
			require.Empty(t, Run(Options{Seed: found.seed}).Violations, "seed %d without the mutant", found.seed)
		})
	}
}

func TestMutantsOfLoadShedding(t *testing.T) {
	defer mutants.Enable(mutants.None)
	mutants.Enable(mutants.NeverShedLoad)
	l := newLoad(t, api.Consistency_LINEARIZABLE)
	share, _ := l.overload(l.capacity())
	require.Less(t, share, 0.5)
}
