package register

import (
	"cmp"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
)

// Ballot identifies one proposal for a key. All fields take part in comparisons. A ballot is never
// used for two values, because a node never reuses an incarnation and a proposer's time increases
// within an incarnation.
type Ballot struct {
	Epoch       uint64            // the topology epoch from which the proposer took the owners
	Time        distrib.Timestamp // hybrid logical time; only its order matters for safety
	Node        uint64            // the proposer's node ID
	Incarnation uint64            // the incarnation of the proposer's node
}

// Compare orders ballots by epoch, time, node and incarnation.
func (b Ballot) Compare(c Ballot) int {
	return cmp.Or(cmp.Compare(b.Epoch, c.Epoch), cmp.Compare(b.Time, c.Time), cmp.Compare(b.Node, c.Node), cmp.Compare(b.Incarnation, c.Incarnation))
}

// Zero reports whether b is the zero ballot, which is lower than all others and means that nothing
// was promised or accepted.
func (b Ballot) Zero() bool { return b == Ballot{} }

// Next returns the same proposer's ballot immediately above b.
func (b Ballot) Next() Ballot {
	b.Time++
	return b
}

// String formats b as EPOCH/TIME@NODE.INCARNATION.
func (b Ballot) String() string {
	return fmt.Sprintf("%d/%d@%d.%d", b.Epoch, b.Time, b.Node, b.Incarnation)
}

// BallotTimes bounds the ballots of one or more proposers of a node.
type BallotTimes struct {
	Last distrib.Timestamp // the highest time used or observed
	// Undecided is the highest time of a proposal that was sent and has no known decision, neither
	// at its own ballot nor at a higher one.
	Undecided distrib.Timestamp
}

// Max returns bounds that hold for the proposers of both t and u.
func (t BallotTimes) Max(u BallotTimes) BallotTimes {
	return BallotTimes{max(t.Last, u.Last), max(t.Undecided, u.Undecided)}
}
