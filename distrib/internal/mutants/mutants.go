// Package mutants brings known bugs back, to show that a test finds them: in builds with the tag "bugs". In all others On is false, and
// the compiler leaves out what hangs on it.
//
//	if mutants.On(mutants.StandInCounts) || ... // in the code that would be wrong
//	mutants.Bring(mutants.StandInCounts)        // in a test with the tag
package mutants

// Mutant is one that there was, or might be.
type Mutant uint8

// The bugs of the eventual path, which distrib/internal/testing/sim finds.
const (
	None                 Mutant = iota
	ReuseActorEpochs            // a node takes the same births after every start
	DropUndeliveredHint         // a hint is forgotten before its node has it
	ReadDuringRebuild           // the reads of a node count before it is refilled
	AckWithoutSync              // a write is acknowledged as synced, and is not
	CountEmptyFallback          // "not found" rests on a node that stands in and knows nothing
	IgnoreDigestMismatch        // what other nodes hold beside the record that came is not asked for
	ForgetOverwrittenOps        // operations that were overwritten are not remembered
	FailAmbiguousPut            // a write is said to have failed though a node that did not answer may have stored it
)

// The bugs of the register, which distrib/internal/testing/sim finds, and the first four the explorations of distrib/internal/register too.
const (
	ReadUndecidedValue    Mutant = FailAmbiguousPut + 1 + iota // answers come from a value that may not be decided (CASSANDRA-12126, scylla#6299)
	UseFirstAccepted                                           // the first accepted value is gone on from, not the highest
	ReadFromOneReplica                                         // one replica is believed about the last value
	FailAmbiguousProposal                                      // FAILED is said where an answer was lost (Aerospike 3.99, Jepsen 2018)
	LoseAcceptorState                                          // a node that starts has forgotten what it promised and accepted
	AcceptBelowPromise                                         // an acceptor takes what is below its promise
	SkipHistory                                                // a value does not remember the changes that it is made of
	HideUnmergedWrites                                         // owners do not tell of eventual writes that the register does not know
	AbortWithoutCancel                                         // Resolve says that a change will not happen, and does not see to it
	SkipRegisterRebuild                                        // a node that has lost its store answers for registers at once
	ApplySupersededOp                                          // a late try of a write is made though its client has gone on
	SkipPreemptCount                                           // a node vouches for registers that others have taken over
	ReadUncommitted                                            // what is uncommitted is told as if it were decided
)

// The bugs of changes of owners and of reaping, which distrib/internal/testing/sim finds.
const (
	SkipRangeTransfer   Mutant = ReadUncommitted + 1 + iota // reads ask new owners before these were given what the old ones hold
	ReapTombstonesEarly                                     // tombstones go when all owners have them, whatever is in hints or on its way (riak_kv#311)
	NumSimulated                                            // how many distrib/internal/testing/sim finds, None included
)

// TrustDuplicateRejection is one that distrib/internal/testing/sim meets once in tens of thousands of seeds, and the explorations of distrib/internal/register at once: a
// proposal counts as never taken when it is refused, though that was the second time that it came.
const TrustDuplicateRejection = NumSimulated

// String says what is wrong.
func (b Mutant) String() string {
	return [...]string{"none", "births dropped", "hint forgotten", "reads count before the refill", "unsynced writes acknowledged",
		"not found from who stands in", "digests ignored", "operations forgotten", "strays forgotten",
		"answers without a round", "first value taken", "one replica believed", "lost answer called a failure",
		"acceptors forget", "older ballots accepted", "changes forgotten", "strays untold", "resolved, not cancelled",
		"a lost store ignored", "late tries made", "takeovers not counted", "uncommitted reads", "ranges left behind", "reaped too early", "refused, so never taken"}[b]
}
