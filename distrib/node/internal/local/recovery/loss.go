package recovery

import (
	"encoding/json"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Holding describes how much an owner has of a range's records, or of its registers. Higher values
// are worse.
type Holding uint8

// The values of Holding.
const (
	Complete Holding = iota
	Partial          // the owner is new and still copying data, but has everything that it acknowledged
	// Unverified means that the owner has its data, except perhaps for its last fsync before a
	// crash. That counts as a loss only if another owner is Lost. See dropped_tail.go.
	Unverified
	// Accepted means that the owner is still rebuilding after a loss that an operator has accepted.
	// The acceptance does not cover a later loss of another owner, so the two then count together.
	Accepted
	Lost    // the owner has lost its store and has not finished its rebuild, or is gone for good
	Unknown // the owner did not answer
)

// Damage is the extent to which a range has lost acknowledged writes.
type Damage uint8

// The values of Damage.
const (
	// Intact means that every majority of the owners includes one that has lost nothing.
	Intact Damage = iota
	// MajorityLost means that some owner has the range's data, but may have missed quorum writes.
	MajorityLost
	// AllLost means that the range had data, and no owner has a complete copy of it.
	AllLost
)

// Assess returns the damage to a range whose owners have the given holdings. An owner that did not
// answer counts as having the holding assume.
//
// A node may finish the rebuild of its records unless a range is AllLost. It may vote in Paxos
// again only if the range is Intact. A forgotten decision would let a lock be granted twice.
func Assess(owners []Holding, assume Holding) Damage {
	var count [Unknown + 1]int
	for _, h := range owners {
		count[h]++
	}
	count[assume] += count[Unknown]
	switch {
	case count[Lost] == 0:
	case count[Complete]+count[Unverified] == 0:
		return AllLost
	case count[Lost]+count[Accepted]+count[Unverified] > len(owners)/2:
		return MajorityLost
	}
	return Intact
}

// Loss records that a store replaces one that held acknowledged writes. It is stored as JSON, so
// the field names must not change.
type Loss struct {
	// StaleIncarnation identifies the old copy that the node has moved aside, or is 0.
	StaleIncarnation uint64
	// Accepted is set once a forced recovery has let the node rebuild from whatever is left.
	Accepted bool `json:",omitempty"`
}

func (l *Loss) bytes() []byte {
	b, _ := json.Marshal(l) // cannot fail
	return b
}

var (
	lossKey    = metaKey("loss")
	removedKey = metaKey("removed")
	staleKey   = metaKey("stale")
)

// MarkLoss durably records l. A starting node must call it before MarkStarted.
func MarkLoss(s core.Store, l *Loss) error {
	if err := setDurably(s, lossKey, l.bytes()); err != nil {
		return fmt.Errorf("record the loss of the node's data in the store: %w", err)
	}
	return nil
}

// MarkRemoved durably records that the node has been removed from its cluster.
func MarkRemoved(s core.Store) error { return setDurably(s, removedKey, []byte{1}) }

// MarkStale durably records that the running node started from an old copy. Its incarnation may
// equal a lost one, so the next start could not tell otherwise.
func MarkStale(s core.Store) error { return core.SyncTwice(s, setOp(staleKey, []byte{1})) }

// inspectLoss reads the records of MarkLoss, MarkRemoved, MarkStale and MarkDroppedTail into f.
func (f *StoredState) inspectLoss(s core.Store) error {
	b, err := get(s, lossKey)
	if err == nil && b != nil {
		err = json.Unmarshal(b, &f.Loss)
	}
	if err == nil {
		b, err = get(s, removedKey)
		f.Removed = b != nil
	}
	if err == nil {
		b, err = get(s, staleKey)
		f.Stale = b != nil
	}
	if err == nil {
		b, err = get(s, droppedTailKey)
		f.DroppedTail = b != nil
	}
	return err
}
