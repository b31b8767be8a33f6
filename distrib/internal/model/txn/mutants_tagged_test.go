//go:build mutants

package txn

import (
	"testing"

	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// TestMutantsAreFound requires the exploration to find each mutant of transactions.
//
// The protocol was designed with an abstract model, which showed that it needs 17 rules. That model
// also had optimistic attempts, values in intents, and gets that read past an open intent. Each
// rule has a counterpart here:
//
//	a prepare holds the keys that it only reads    HoldOnlyWrittenKeys
//	a prepare validates the version that was read  SnapshotIgnoresVersions (Intend itself reads)
//	  even under the attempt's own lock            ResolveLateIntent
//	a prepare checks the history                   IntendIgnoresHistory
//	a commit checks the slot's version             CommitIgnoresSlotVersion
//	an abort moves the slot                        AbortLeavesSlot
//	a slot is finished before it is reused         ReuseUnfinishedSlot, RetireUnfinishedSlot
//	a resolve checks the attempt                   ResolveAnyAttempt
//	a late lock keeps the attempt's own intent     ReplaceOwnIntent
//	a put waits for a lock                         PutIgnoresIntent, ExpireHeldKey, ReapHeldKey
//	a get respects an intent                       GetIgnoresIntent
//	a get reads again after a verdict              GetTrustsVerdict (found by the simulator)
//	a read of several keys reads twice             SnapshotReadsOnce
//	the reply follows the resolves                 ReplyBeforeResolve
//	a repeated commit asks the slot's history      TrustSlotValue
//	a status query waits for an intent             StatusIgnoresIntent
//	a status query asks every written key          StatusAsksOneKey
//
// The model had no conditions, and so no rule for RejectWithoutCancel.
func TestMutantsAreFound(t *testing.T) {
	defer mutants.Enable(mutants.None)
	for mutant := mutants.HoldOnlyWrittenKeys; mutant < mutants.GetTrustsVerdict; mutant++ {
		t.Run(mutant.String(), func(t *testing.T) {
			mutants.Enable(mutant)
			for _, s := range scenarios {
				if s.large {
					continue
				}
				if e, _, trace := explore(s); e.violation != "" {
					t.Logf("%s: %s\n%s", s.name, e.violation, trace)
					return
				}
			}
			t.Error("the mutant has survived")
		})
	}
}
