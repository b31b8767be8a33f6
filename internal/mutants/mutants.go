// Package mutants switches known bugs on for mutation testing, to prove that the tests detect them.
// It is active only in builds with the tag "mutants". In other builds Enabled returns false, and
// the compiler removes the code that depends on it.
//
//	if mutants.Enabled(mutants.CountEmptyFallback) || ... // in the code under test
//	mutants.Enable(mutants.CountEmptyFallback)            // in a test with the tag
//
// The enabled mutant is global state. Enable must not run concurrently with the code under test.
package mutants

// Mutant identifies a bug that has occurred or plausibly could.
type Mutant uint8

// Mutants of the eventually consistent path. The simulator detects them.
const (
	None                 Mutant = iota
	ReuseActorEpochs            // a node reuses the same actor epochs after every restart
	DropUndeliveredHint         // a hint is deleted before its target has it
	ReadDuringRebuild           // a node serves reads before it has rebuilt its data
	AckWithoutSync              // a write is acknowledged as durable without an fsync
	CountEmptyFallback          // an empty fallback node counts towards "not found"
	IgnoreDigestMismatch        // a read skips versions that only the digests show
	ForgetOverwrittenOps        // contexts drop the IDs of overwritten operations
	FailAmbiguousPut            // a put reports FAILED though a silent node may have stored it
)

// Mutants of the linearizable path. The simulator detects all of them, and the model checker in
// package register also detects several.
const (
	// ReadUndecidedValue answers from a value that may not be decided (CASSANDRA-12126,
	// scylla#6299).
	ReadUndecidedValue Mutant = FailAmbiguousPut + 1 + iota
	// The base is the first reported value, not the highest.
	UseFirstAccepted
	// A read trusts one replica instead of a quorum.
	ReadFromOneReplica
	// A lost reply gives FAILED (Aerospike 3.99, Jepsen 2018).
	FailAmbiguousProposal
	// A restart erases promises and accepted values.
	LoseAcceptorState
	// An acceptor accepts a ballot below its promise.
	AcceptBelowPromise
	// A value does not record the IDs of its writes.
	SkipHistory
	// Acceptors do not report unmerged eventual writes.
	HideUnmergedWrites
	// OpStatus reports Aborted without cancelling the write.
	AbortWithoutCancel
	// A node that lost its store acts as an acceptor immediately.
	SkipRegisterRebuild
	// A delayed write is applied after its client has moved on.
	ApplySupersededOp
	// A node confirms reads for a proposer that was preempted.
	SkipPreemptCount
	// An uncommitted value is returned as if it were decided.
	ReadUncommitted
)

// Mutants of rebalancing and tombstone reaping. The simulator detects them.
const (
	// SkipRangeTransfer sends reads to new owners before they have received the data.
	SkipRangeTransfer Mutant = ReadUncommitted + 1 + iota
	// ReapTombstonesEarly removes a tombstone once all owners have it, regardless of hints and
	// writes in flight (riak_kv#311).
	ReapTombstonesEarly
	// NumSimulated is the number of mutants that the simulator detects, plus one for None.
	NumSimulated
)

// TrustDuplicateRejection treats a rejected Accept as never accepted, even if the rejection was for
// a duplicate of the request. The simulator hits this only once in tens of thousands of seeds, but
// the model checker in package register finds it immediately.
const TrustDuplicateRejection = NumSimulated

// String returns the name of the mutant's constant.
func (m Mutant) String() string {
	return [...]string{
		None:                    "None",
		ReuseActorEpochs:        "ReuseActorEpochs",
		DropUndeliveredHint:     "DropUndeliveredHint",
		ReadDuringRebuild:       "ReadDuringRebuild",
		AckWithoutSync:          "AckWithoutSync",
		CountEmptyFallback:      "CountEmptyFallback",
		IgnoreDigestMismatch:    "IgnoreDigestMismatch",
		ForgetOverwrittenOps:    "ForgetOverwrittenOps",
		FailAmbiguousPut:        "FailAmbiguousPut",
		ReadUndecidedValue:      "ReadUndecidedValue",
		UseFirstAccepted:        "UseFirstAccepted",
		ReadFromOneReplica:      "ReadFromOneReplica",
		FailAmbiguousProposal:   "FailAmbiguousProposal",
		LoseAcceptorState:       "LoseAcceptorState",
		AcceptBelowPromise:      "AcceptBelowPromise",
		SkipHistory:             "SkipHistory",
		HideUnmergedWrites:      "HideUnmergedWrites",
		AbortWithoutCancel:      "AbortWithoutCancel",
		SkipRegisterRebuild:     "SkipRegisterRebuild",
		ApplySupersededOp:       "ApplySupersededOp",
		SkipPreemptCount:        "SkipPreemptCount",
		ReadUncommitted:         "ReadUncommitted",
		SkipRangeTransfer:       "SkipRangeTransfer",
		ReapTombstonesEarly:     "ReapTombstonesEarly",
		TrustDuplicateRejection: "TrustDuplicateRejection",
	}[m]
}
