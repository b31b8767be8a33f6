package recovery

import (
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Tracker holds and persists a node's ReplicaState, and its epoch fence. The safety argument in
// package register explains why the fence is needed. All methods are safe for concurrent use.
type Tracker struct {
	store core.Store
	state atomic.Pointer[ReplicaState]
	fence atomic.Uint64
	mu    sync.Mutex // serializes updates
}

// Each of these keys holds an epoch as 8 big-endian bytes.
var (
	rejoinEpochKey = metaKey("registers")
	fenceKey       = metaKey("fence")
)

// OpenTracker loads the state from s. Call MarkStarted on s first.
func OpenTracker(s core.Store) (*Tracker, error) {
	stored, err := Inspect(s)
	if err != nil {
		return nil, fmt.Errorf("read the state of the replica: %w", err)
	}
	if mutants.Enabled(mutants.SkipRegisterRebuild) {
		stored.RejoinEpoch = 0
	}
	t := &Tracker{store: s}
	t.state.Store(&stored.ReplicaState)
	t.fence.Store(stored.Epoch)
	return t, nil
}

// State returns the current state. It does not block.
func (t *Tracker) State() ReplicaState { return *t.state.Load() }

// SetRebuild durably changes the rebuild that the records need.
func (t *Tracker) SetRebuild(r Rebuild) error {
	return t.update(rebuildKey, r.bytes(), func(s *ReplicaState) { s.Rebuild = r })
}

// Rejoin durably records the epoch in which the node rejoins. That epoch must have begun after the
// node lost its state.
func (t *Tracker) Rejoin(epoch uint64) error {
	return t.update(rejoinEpochKey, epochBytes(epoch), func(s *ReplicaState) { s.RejoinEpoch = epoch })
}

// MarkRestored durably records that all registers have been copied. The copies must already be
// durable.
func (t *Tracker) MarkRestored() error { return t.Rejoin(0) }

// AcceptLoss durably records that a forced recovery lets the node rebuild from the data that is
// left.
func (t *Tracker) AcceptLoss() error {
	loss := &Loss{Accepted: true}
	return t.update(lossKey, loss.bytes(), func(s *ReplicaState) { s.Loss = loss })
}

// update stores one entry, and makes all earlier writes durable. It then applies change.
func (t *Tracker) update(key, value []byte, change func(*ReplicaState)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := core.SyncTwice(t.store, setOp(key, value)); err != nil {
		return fmt.Errorf("record the state of the replica: %w", err)
	}
	next := t.State()
	change(&next)
	t.state.Store(&next)
	return nil
}

// Fence returns the oldest epoch from which the node accepts Paxos requests, given the epoch of its
// current view.
func (t *Tracker) Fence(view uint64) uint64 { return max(view, t.fence.Load()) }

// RaiseFence durably records an epoch that the node is about to report to other nodes. The node
// then rejects requests from older epochs, even after a restart.
func (t *Tracker) RaiseFence(epoch uint64) error {
	if t.fence.Load() >= epoch {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.fence.Load() >= epoch { // a concurrent call has raised the fence
		return nil
	}
	if err := core.SyncTwice(t.store, setOp(fenceKey, epochBytes(epoch))); err != nil {
		return fmt.Errorf("persist epoch %d as the fence: %w", epoch, err)
	}
	t.fence.Store(epoch)
	return nil
}

func epochBytes(epoch uint64) []byte {
	if epoch == 0 {
		return nil
	}
	return binary.BigEndian.AppendUint64(nil, epoch)
}
