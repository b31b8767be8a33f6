// Package mutants switches known bugs on for mutation testing, to prove that the tests detect them.
// It is active only in builds with the tag "mutants". In other builds Enabled returns false, and
// the compiler removes the code that depends on it.
//
//	if mutants.Enabled(mutants.CountEmptyFallback) || ... // in the code under test
//	mutants.Enable(mutants.CountEmptyFallback)            // in a test with the tag
//
// The enabled mutant is global state. Enable must not run concurrently with the code under test.
//
// The patches in testdata restore bugs that Cambium once had. "make refind" applies each to a copy
// of the code, and searches for the bug with the random tests.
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
	DeferWriteSync              // eventual writes are synced once a second, whatever the setting
	CountEmptyFallback          // an empty fallback node counts towards "not found"
	IgnoreDigestMismatch        // a read skips versions that only the digests show
	ReserveEachAttempt          // a client reserves a new version after an attempt with an unknown outcome
	RefuseIfSiblings            // a write is refused if the key has siblings, whatever its context
	KeepLosingSiblings          // a last-write-wins namespace returns and accumulates siblings
	StoreExpiredTicket          // a version is stored although its tombstone may have been reaped
	OverwriteOneReplica         // a put without a context reads only one replica
	ReissueReservedDot          // a replica forgets the dots that it has reserved but not stored
	SkipWriteIntents            // a coordinator does not repair other nodes' keys after a crash
	ForgetLostHints             // a node that lost its store repairs only its own ranges
	RepairFromAnyReplica        // a repair reads one replica's values, although others have more
	TrustSalvagedRanges         // a node keeps using the ranges from which it has removed corrupt data
	JoinStartedBatch            // a get of a hot key joins a batch that began before it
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
	// A restart erases the promises and accepted values that are not inline.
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
	// A node that has dropped a damaged tail of its WAL votes and serves reads immediately.
	IgnoreDroppedTail
	// A delayed write is applied after its client has moved on.
	ApplySupersededOp
	// A proposer with cached promises does not look for eventual writes before it proposes.
	SwapWithoutQuery
	// A read returns an eventual write that only a minority stores, without deciding it.
	ReadMinorityWrite
	// A quorum read ignores accepted values that the records do not reflect yet.
	IgnoreUnlearned
	// A repair ignores accepted values that no record reflects.
	RepairOnlyRecords
	// An uncommitted value is returned as if it were decided.
	ReadUncommitted
)

// Mutants of rebalancing, tombstone reaping, clocks, the API and stale reads. The simulator
// detects them.
const (
	// SkipRangeTransfer sends reads to new owners before they have received the data.
	SkipRangeTransfer Mutant = ReadUncommitted + 1 + iota
	// ReapTombstonesEarly removes a tombstone once all owners have it, regardless of hints and
	// writes in flight (riak_kv#311).
	ReapTombstonesEarly
	// TrustOwnClock judges expiry by a node's own clock, even if its peers disagree (etcd#6700).
	TrustOwnClock
	// ReapRegisterAlone removes a register without comparing it with the other owners, one of which
	// may still hold an older, live value.
	ReapRegisterAlone
	// ReapSkippedKeys removes keys although the round has skipped one of their owners or fallbacks.
	ReapSkippedKeys
	// RestartVersions counts the versions of a reaped key from 1 again.
	RestartVersions
	// RetryGetsLatestVersion answers the retry of an applied write with the key's current version.
	RetryGetsLatestVersion
	// RetryableUnknown gives a write with an unknown outcome a code that retry policies repeat.
	RetryableUnknown
	// AgeCopyFromEnd counts the age of a read replica's copy from the end of the read that filled
	// it.
	AgeCopyFromEnd
	// RestartCopyAge ignores the age of a response that it caches, so that staleness adds up.
	RestartCopyAge
	// ServeExpiredCopy answers from a copy whose value has expired.
	ServeExpiredCopy
	// ShareCopyAcrossLevels answers a get from a copy that was read at a weaker level.
	ShareCopyAcrossLevels
	// ResumeAtNextToken continues a paged read at the token after the last key, and so skips the
	// other keys with that token.
	ResumeAtNextToken
	// BackUpByTimestamp takes a key as unchanged if its newest version is. An incremental backup
	// then misses a sibling that arrives late.
	BackUpByTimestamp
	// HashPageWithoutVersions treats replicas' pages as equal if they have the same keys. A backup
	// then has the versions of a stale replica.
	HashPageWithoutVersions
	// SkipPageSync acknowledges a page of records without an fsync.
	SkipPageSync
	// KeepDigestsInBackfill keeps using the digests of a range that has been backfilled.
	KeepDigestsInBackfill
	// BackfillVersionsFirst stores the versions of a backfill before its records.
	BackfillVersionsFirst
	// ReadUnindexedVersions uses the index of versions before it has been built.
	ReadUnindexedVersions
	// TrustSalvagedVersions keeps using the versions from which corrupt data has been removed.
	TrustSalvagedVersions
	// KeepVersionsOfLostRecords keeps using the versions of damaged records.
	KeepVersionsOfLostRecords
	// KeepDigestsOfLostRecords keeps using the digests of damaged records.
	KeepDigestsOfLostRecords
	// TrustSalvagedDigests keeps the stored digests from which corrupt data has been removed.
	TrustSalvagedDigests
	// TrustFirstDamagedKey keeps using the key of a partition at which the damage begins.
	TrustFirstDamagedKey
	// WatchOnlyWakeUps omits the periodic reads of a watch.
	WatchOnlyWakeUps
	// NumSimulated is the number of mutants that the simulator detects, plus one for None.
	NumSimulated
)

// TrustDuplicateRejection treats a rejected Accept as never accepted, even if the rejection was for
// a duplicate of the request. The simulator hits this only once in tens of thousands of seeds, but
// the model checker in package register finds it immediately.
const TrustDuplicateRejection = NumSimulated

// ReadUnsyncedWrite makes a linearizable read rely on an eventual write that a replica has not
// synced. It matters only if replicas crash just after a read that decided nothing, which the
// simulator rarely hits. A scripted test in package linear detects it.
const ReadUnsyncedWrite = TrustDuplicateRejection + 1

// Mutants that starve or stall linearizable operations. The tests of package linear detect them in
// simulated time.
const (
	// SkipTurns lets faster clients overtake the loser of a compare-and-swap.
	SkipTurns Mutant = ReadUnsyncedWrite + 1 + iota
	// SkipHoldback never holds back the winners among clients that do not number their attempts.
	SkipHoldback
	// SkipPings leaves the detection of a frozen or partitioned node to the request timeouts.
	SkipPings
	// NeverShedLoad admits every operation, however long the queues are.
	NeverShedLoad
)

// Mutants of the shortcuts after a restart. The tests of package repair detect them with simulated
// crashes.
const (
	// SkipInterruptedFile resumes the scrub after the file that it was reading.
	SkipInterruptedFile Mutant = NeverShedLoad + 1 + iota
	// ForgetDelegatedRange takes over the repair of a range before its mark is durable.
	ForgetDelegatedRange
	// AssumeRegistersCovered finds no unlearned write through the index of versions.
	AssumeRegistersCovered
)

// Mutants of transactions. Each removes one rule of the protocol. The exploration in package txn
// detects them, or else the simulator does.
const (
	// HoldOnlyWrittenKeys reads the other keys of a transaction without an intent.
	HoldOnlyWrittenKeys Mutant = AssumeRegistersCovered + 1 + iota
	// SnapshotIgnoresVersions accepts a read-only transaction whose keys have changed.
	SnapshotIgnoresVersions
	// SnapshotReadsOnce omits the second read of a read-only transaction.
	SnapshotReadsOnce
	// IntendIgnoresHistory stores an intent for a transaction that was applied or cancelled.
	IntendIgnoresHistory
	// CommitIgnoresSlotVersion commits an attempt whose slot has moved on.
	CommitIgnoresSlotVersion
	// AbortLeavesSlot releases the keys of an open attempt without moving its slot.
	AbortLeavesSlot
	// ReuseUnfinishedSlot overwrites a commit record whose writes may not be resolved.
	ReuseUnfinishedSlot
	// RetireUnfinishedSlot deletes a commit record without resolving its writes.
	RetireUnfinishedSlot
	// ResolveAnyAttempt ends the intent of another attempt.
	ResolveAnyAttempt
	// ResolveLateIntent repeats a write for an intent that a delayed Intend has stored again.
	ResolveLateIntent
	// ReplaceOwnIntent lets a duplicate of an Intend store its intent again.
	ReplaceOwnIntent
	// PutIgnoresIntent, GetIgnoresIntent and StatusIgnoresIntent do not wait for a key's holder.
	PutIgnoresIntent
	GetIgnoresIntent
	StatusIgnoresIntent
	// ExpireHeldKey lets the value of a held key expire.
	ExpireHeldKey
	// ReapHeldKey reaps an absent key together with its intent.
	ReapHeldKey
	// ReplyBeforeResolve reports success although a write has not been resolved.
	ReplyBeforeResolve
	// TrustSlotValue judges a repeated commit by the slot's value instead of its history.
	TrustSlotValue
	// StatusAsksOneKey reports a transaction as applied as soon as one of its keys does.
	StatusAsksOneKey
	// RejectWithoutCancel reports a false condition although an earlier attempt may still commit.
	RejectWithoutCancel
	// GetTrustsVerdict answers a waiting get with the record that it found under the intent.
	GetTrustsVerdict
)

// Mutants of writes that are conditional on a version. The model checker in package register
// detects them.
const (
	// MismatchWithoutDecision fails such a write on a key without a register, and decides nothing.
	MismatchWithoutDecision Mutant = GetTrustsVerdict + 1 + iota
	// CompareReapedVersion checks the condition against a value that a quorum has removed.
	CompareReapedVersion
)

// Mutants of the engine's logic. Its metamorphic test detects them.
const (
	// DropTombstoneAboveLastLevel drops a tombstone without checking the last level for an older
	// value (badger#2143).
	DropTombstoneAboveLastLevel Mutant = CompareReapedVersion + 1 + iota
	// DropRangeTombstoneEarly drops a range tombstone although older data lies below it.
	DropRangeTombstoneEarly
	// DropExpiredValue drops an expired value without leaving a tombstone, which uncovers an older
	// value.
	DropExpiredValue
	// DropSnapshotVersions keeps only the newest version of a key, whatever snapshots are open.
	DropSnapshotVersions
	// ReadClosedSnapshot answers reads through a closed snapshot.
	ReadClosedSnapshot
	// SeekPastNewerWrites makes an iterator skip a deleted range together with later writes to it.
	SeekPastNewerWrites
	// EndOpenRangeEarly ends an open-ended range deletion before the keys that start with 0xff.
	EndOpenRangeEarly
	// MergeWithoutBase folds merge operands into a value although older tables may hold their base.
	MergeWithoutBase
	// SkipRangeValidation commits a transaction without checking the ranges that it has scanned.
	SkipRangeValidation
)

// Mutants of the engine's fault handling. Its fault campaign detects them.
const (
	// SkipUnreadableBlocks ends a compaction at a read error and installs its output (cosmos-
	// db#149).
	SkipUnreadableBlocks Mutant = SkipRangeValidation + 1 + iota
	// EndLogAtReadError takes an I/O error for the end of a WAL or manifest (RocksDB 8.7 release
	// notes).
	EndLogAtReadError
	// IgnoreCleanClose takes damage after a clean close for a torn tail.
	IgnoreCleanClose
	// RetryFailedSync repeats a failed fsync of the WAL, although the kernel has dropped the pages.
	RetryFailedSync
	// SkipLogDirSync does not sync the directory after creating a WAL segment.
	SkipLogDirSync
	// SkipTableDirSync does not sync the directory before the manifest refers to a new table.
	SkipTableDirSync
	// SkipBlockChecksum uses a table block that fails its checksum.
	SkipBlockChecksum
	// Count is the number of mutants, plus one for None.
	Count
)

// String returns the name of the mutant's constant.
func (m Mutant) String() string {
	return [...]string{
		None:                        "None",
		ReuseActorEpochs:            "ReuseActorEpochs",
		DropUndeliveredHint:         "DropUndeliveredHint",
		ReadDuringRebuild:           "ReadDuringRebuild",
		AckWithoutSync:              "AckWithoutSync",
		DeferWriteSync:              "DeferWriteSync",
		CountEmptyFallback:          "CountEmptyFallback",
		IgnoreDigestMismatch:        "IgnoreDigestMismatch",
		OverwriteOneReplica:         "OverwriteOneReplica",
		ReissueReservedDot:          "ReissueReservedDot",
		RefuseIfSiblings:            "RefuseIfSiblings",
		KeepLosingSiblings:          "KeepLosingSiblings",
		StoreExpiredTicket:          "StoreExpiredTicket",
		ReserveEachAttempt:          "ReserveEachAttempt",
		SkipWriteIntents:            "SkipWriteIntents",
		ForgetLostHints:             "ForgetLostHints",
		ForgetDelegatedRange:        "ForgetDelegatedRange",
		RepairFromAnyReplica:        "RepairFromAnyReplica",
		SkipInterruptedFile:         "SkipInterruptedFile",
		AssumeRegistersCovered:      "AssumeRegistersCovered",
		TrustSalvagedRanges:         "TrustSalvagedRanges",
		JoinStartedBatch:            "JoinStartedBatch",
		FailAmbiguousPut:            "FailAmbiguousPut",
		ReadUndecidedValue:          "ReadUndecidedValue",
		UseFirstAccepted:            "UseFirstAccepted",
		ReadFromOneReplica:          "ReadFromOneReplica",
		FailAmbiguousProposal:       "FailAmbiguousProposal",
		LoseAcceptorState:           "LoseAcceptorState",
		AcceptBelowPromise:          "AcceptBelowPromise",
		SkipHistory:                 "SkipHistory",
		HideUnmergedWrites:          "HideUnmergedWrites",
		AbortWithoutCancel:          "AbortWithoutCancel",
		IgnoreDroppedTail:           "IgnoreDroppedTail",
		SkipRegisterRebuild:         "SkipRegisterRebuild",
		ApplySupersededOp:           "ApplySupersededOp",
		SwapWithoutQuery:            "SwapWithoutQuery",
		ReadMinorityWrite:           "ReadMinorityWrite",
		ReadUnsyncedWrite:           "ReadUnsyncedWrite",
		IgnoreUnlearned:             "IgnoreUnlearned",
		RepairOnlyRecords:           "RepairOnlyRecords",
		ReadUncommitted:             "ReadUncommitted",
		SkipRangeTransfer:           "SkipRangeTransfer",
		ReapTombstonesEarly:         "ReapTombstonesEarly",
		TrustOwnClock:               "TrustOwnClock",
		ReapRegisterAlone:           "ReapRegisterAlone",
		ReapSkippedKeys:             "ReapSkippedKeys",
		RestartVersions:             "RestartVersions",
		RetryGetsLatestVersion:      "RetryGetsLatestVersion",
		RetryableUnknown:            "RetryableUnknown",
		AgeCopyFromEnd:              "AgeCopyFromEnd",
		RestartCopyAge:              "RestartCopyAge",
		ServeExpiredCopy:            "ServeExpiredCopy",
		ShareCopyAcrossLevels:       "ShareCopyAcrossLevels",
		BackUpByTimestamp:           "BackUpByTimestamp",
		HashPageWithoutVersions:     "HashPageWithoutVersions",
		ResumeAtNextToken:           "ResumeAtNextToken",
		KeepDigestsInBackfill:       "KeepDigestsInBackfill",
		BackfillVersionsFirst:       "BackfillVersionsFirst",
		ReadUnindexedVersions:       "ReadUnindexedVersions",
		TrustSalvagedVersions:       "TrustSalvagedVersions",
		KeepVersionsOfLostRecords:   "KeepVersionsOfLostRecords",
		KeepDigestsOfLostRecords:    "KeepDigestsOfLostRecords",
		TrustSalvagedDigests:        "TrustSalvagedDigests",
		TrustFirstDamagedKey:        "TrustFirstDamagedKey",
		SkipPageSync:                "SkipPageSync",
		WatchOnlyWakeUps:            "WatchOnlyWakeUps",
		TrustDuplicateRejection:     "TrustDuplicateRejection",
		SkipTurns:                   "SkipTurns",
		SkipHoldback:                "SkipHoldback",
		SkipPings:                   "SkipPings",
		NeverShedLoad:               "NeverShedLoad",
		DropTombstoneAboveLastLevel: "DropTombstoneAboveLastLevel",
		DropRangeTombstoneEarly:     "DropRangeTombstoneEarly",
		DropExpiredValue:            "DropExpiredValue",
		DropSnapshotVersions:        "DropSnapshotVersions",
		ReadClosedSnapshot:          "ReadClosedSnapshot",
		SeekPastNewerWrites:         "SeekPastNewerWrites",
		EndOpenRangeEarly:           "EndOpenRangeEarly",
		MergeWithoutBase:            "MergeWithoutBase",
		SkipRangeValidation:         "SkipRangeValidation",
		SkipUnreadableBlocks:        "SkipUnreadableBlocks",
		EndLogAtReadError:           "EndLogAtReadError",
		IgnoreCleanClose:            "IgnoreCleanClose",
		RetryFailedSync:             "RetryFailedSync",
		SkipLogDirSync:              "SkipLogDirSync",
		SkipTableDirSync:            "SkipTableDirSync",
		SkipBlockChecksum:           "SkipBlockChecksum",
		HoldOnlyWrittenKeys:         "HoldOnlyWrittenKeys",
		SnapshotIgnoresVersions:     "SnapshotIgnoresVersions",
		SnapshotReadsOnce:           "SnapshotReadsOnce",
		IntendIgnoresHistory:        "IntendIgnoresHistory",
		CommitIgnoresSlotVersion:    "CommitIgnoresSlotVersion",
		AbortLeavesSlot:             "AbortLeavesSlot",
		ReuseUnfinishedSlot:         "ReuseUnfinishedSlot",
		RetireUnfinishedSlot:        "RetireUnfinishedSlot",
		ResolveAnyAttempt:           "ResolveAnyAttempt",
		ResolveLateIntent:           "ResolveLateIntent",
		ReplaceOwnIntent:            "ReplaceOwnIntent",
		PutIgnoresIntent:            "PutIgnoresIntent",
		GetIgnoresIntent:            "GetIgnoresIntent",
		StatusIgnoresIntent:         "StatusIgnoresIntent",
		ExpireHeldKey:               "ExpireHeldKey",
		ReapHeldKey:                 "ReapHeldKey",
		ReplyBeforeResolve:          "ReplyBeforeResolve",
		TrustSlotValue:              "TrustSlotValue",
		StatusAsksOneKey:            "StatusAsksOneKey",
		RejectWithoutCancel:         "RejectWithoutCancel",
		GetTrustsVerdict:            "GetTrustsVerdict",
		MismatchWithoutDecision:     "MismatchWithoutDecision",
		CompareReapedVersion:        "CompareReapedVersion",
	}[m]
}
