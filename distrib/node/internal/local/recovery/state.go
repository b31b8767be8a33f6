package recovery

import (
	"math"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// ReplicaState decides whether a node's replica is complete, and which requests it may answer until
// then. The zero value is a complete replica. Corruption affects only some ranges, and package
// damage refuses those.
//
// The registers of a node that is new, has lost its store or has dropped a tail pass through three
// states:
//
//  1. Lost: the node takes no part in Paxos.
//  2. Rejoined, after a new topology epoch has begun: the node accepts values, but reports only
//     those that it has accepted since that epoch.
//  3. Restored, after all registers have been copied: the node is an ordinary acceptor.
type ReplicaState struct {
	Rebuild Rebuild // the rebuild that the records still need
	// RejoinEpoch is the epoch in which the registers rejoined. It is math.MaxUint64 while they are
	// lost, and 0 once they are restored.
	RejoinEpoch uint64
	// These fields give the reason for RebuildFromAll, and matter only until the replica is
	// complete.
	Loss        *Loss // see MarkLoss
	DroppedTail bool  // see MarkDroppedTail
}

// lostEpoch is the rejoin epoch of a node that has not rejoined yet.
const lostEpoch = math.MaxUint64

// Complete reports whether the node has all of its records and registers.
func (s ReplicaState) Complete() bool { return s.HasRecords() && s.HasRegisters() }

// HasRecords reports whether the records may count towards a read quorum.
func (s ReplicaState) HasRecords() bool { return s.Rebuild == RebuildNone }

// HasRegisters reports whether the registers are restored.
func (s ReplicaState) HasRegisters() bool { return s.RejoinEpoch == 0 }

// CanAccept reports whether the node may accept and learn values.
func (s ReplicaState) CanAccept() bool { return s.RejoinEpoch != lostEpoch }

// CanVote reports whether the node may answer a Prepare or a Query. The answer must include the
// eventual writes that the node has acknowledged. register.State.CanAnswer has a further condition
// for each key.
func (s ReplicaState) CanVote() bool {
	return s.CanAccept() && (s.Rebuild != RebuildFromAll || mutants.Enabled(mutants.SkipRegisterRebuild))
}

// CanSupplyCopy reports whether another node may build its copy of the given content from this
// one. A node that is rebuilding after a crash may supply one. It still has its store, and its own
// rebuild may depend on the other node.
func (s ReplicaState) CanSupplyCopy(c core.Content) bool {
	needsRegisters := c == core.ListRegisters || c == core.ListBallots
	return s.Rebuild != RebuildFromAll && (!needsRegisters || s.HasRegisters())
}

// Holdings returns the state that the node reports in a survey.
func (s ReplicaState) Holdings() (records, registers Holding) {
	incomplete := Partial
	switch {
	case s.Loss != nil && s.Loss.Accepted:
		incomplete = Accepted
	case s.Loss != nil:
		incomplete = Lost
	case s.DroppedTail:
		incomplete = Unverified
	}
	if s.Rebuild == RebuildFromAll {
		records = incomplete
	}
	if !s.HasRegisters() {
		registers = incomplete
	}
	return records, registers
}

// Holding returns the worse of the two results of Holdings.
func (s ReplicaState) Holding() Holding {
	records, registers := s.Holdings()
	return max(records, registers)
}
