package recovery

import (
	"encoding/binary"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// Registers persists whether a node may act as a Paxos acceptor, and its epoch fence. The safety
// argument in package register explains why both are needed. A node that is new or has lost its
// store passes through three states:
//
//  1. Lost: the node takes no part in Paxos.
//  2. After a new topology epoch has begun, Rejoin: the node accepts values, but reports only those
//     that it has accepted since that epoch.
//  3. After all registers have been copied from other replicas, MarkRestored: the node is an
//     ordinary acceptor.
//
// All methods are safe for concurrent use.
type Registers struct {
	store       core.Store
	rejoinEpoch atomic.Uint64
	fence       atomic.Uint64
	mu          sync.Mutex // serializes updates
}

// lostEpoch is the rejoin epoch of a node that has not rejoined yet.
const lostEpoch = math.MaxUint64

// Each of these keys holds an epoch as 8 big-endian bytes.
var (
	rejoinEpochKey = metaKey("registers")
	fenceKey       = metaKey("fence")
)

// OpenRegisters loads the state from s. Call MarkStarted on s first.
func OpenRegisters(s core.Store) (*Registers, error) {
	r := &Registers{store: s}
	for key, to := range map[string]*atomic.Uint64{string(rejoinEpochKey): &r.rejoinEpoch, string(fenceKey): &r.fence} {
		epoch, err := getUint64(s, []byte(key))
		if err != nil {
			return nil, fmt.Errorf("read the register recovery state: %w", err)
		}
		to.Store(epoch)
	}
	return r, nil
}

// Lost reports whether the node has lost its acceptor state and has not called Rejoin yet. Such a
// node must not take part in Paxos.
func (r *Registers) Lost() bool { return r.RejoinEpoch() == lostEpoch }

// RejoinEpoch returns the epoch in which the node rejoined, or math.MaxUint64 while it is Lost. It
// returns 0 once all registers are restored.
func (r *Registers) RejoinEpoch() uint64 {
	if mutants.Enabled(mutants.SkipRegisterRebuild) {
		return 0
	}
	return r.rejoinEpoch.Load()
}

// Rebuilt reports whether a node has all of its records and registers.
func Rebuilt(records Rebuild, registers *Registers) bool {
	return records == RebuildNone && registers.RejoinEpoch() == 0
}

// Fence returns the oldest epoch from which the node accepts Paxos requests, given the epoch of its
// current view.
func (r *Registers) Fence(view uint64) uint64 { return max(view, r.fence.Load()) }

// Rejoin durably records the epoch in which the node rejoins. That epoch must have begun after the
// node lost its state.
func (r *Registers) Rejoin(epoch uint64) error {
	return r.persist(&r.rejoinEpoch, rejoinEpochKey, epoch)
}

// MarkRestored durably records that all registers have been copied. The copies must already be
// durable.
func (r *Registers) MarkRestored() error { return r.persist(&r.rejoinEpoch, rejoinEpochKey, 0) }

// RaiseFence durably records an epoch that the node is about to report to other nodes. The node
// then rejects requests from older epochs, even after a restart.
func (r *Registers) RaiseFence(epoch uint64) error {
	if r.fence.Load() >= epoch {
		return nil
	}
	return r.persist(&r.fence, fenceKey, epoch)
}

func (r *Registers) persist(field *atomic.Uint64, key []byte, epoch uint64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if field == &r.fence && epoch < field.Load() { // a concurrent call raised the fence further
		return nil
	}
	if err := setDurably(r.store, key, epochBytes(epoch)); err != nil {
		return fmt.Errorf("persist epoch %d in the register recovery state: %w", epoch, err)
	}
	field.Store(epoch)
	return nil
}

func epochBytes(epoch uint64) []byte {
	if epoch == 0 {
		return nil
	}
	return binary.BigEndian.AppendUint64(nil, epoch)
}
