package server

import (
	"fmt"
	"log/slog"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Overview of slow stores
//
// A node with a slow or hung disk still answers probes, so the failure detector cannot find it. The
// node has to report itself:
//
//  1. On every tick, it samples the age of its unfinished writes, and gossips the lasting delay.
//  2. If that delay is far above that of most live nodes, the node also gossips that it is slow.
//     The others then treat it as Suspect, and avoid it as long as a quorum remains.
//  3. A slow node whose store is hung also refuses to coordinate operations, so that clients fail
//     over at once.
//
// If all stores are slow, no node is an outlier and all keep serving.

const (
	// SlowWriteDelay is the delay from which a store is slow.
	SlowWriteDelay = 256 * time.Millisecond
	hungWriteDelay = 2 * time.Second
	// slowStoreFactor is the ratio to the median delay from which a node is an outlier.
	slowStoreFactor = 8
	// A delay counts if it lasts for delayTicks samples. It is forgotten delayMemoryTicks later,
	// because a node that others avoid may have too few writes to show that it is still slow.
	delayTicks, delayMemoryTicks = 3, 10
)

// StoreSpeed describes the recent writes to a node's store.
type StoreSpeed struct {
	// WriteDelay and Slow are as in core.NodeState.
	WriteDelay time.Duration
	Slow       bool
	// Hung means that the node is Slow and its latest writes have taken hungWriteDelay. It then
	// refuses to coordinate operations.
	Hung bool
}

// StoreMonitor assesses the speed of the node's store. It never uses the store.
type StoreMonitor struct {
	name   string // of this node
	logger *slog.Logger

	history delayHistory               // used only by update
	speed   atomic.Pointer[StoreSpeed] // nil until the store has been slow
}

// Speed returns the latest assessment.
func (m *StoreMonitor) Speed() StoreSpeed {
	if speed := m.speed.Load(); speed != nil {
		return *speed
	}
	return StoreSpeed{}
}

// delayHistory holds the latest samples of Options.WriteDelay, oldest first.
type delayHistory [delayTicks + delayMemoryTicks]time.Duration

// add records a sample, and returns the longest delay that has lasted for delayTicks samples. It
// rounds down to a power of two milliseconds, because every change is gossiped to all nodes. It
// returns 0 for a delay that is too short to keep a slow peer from being an outlier.
func (h *delayHistory) add(sample time.Duration) (delay time.Duration) {
	copy(h[:], h[1:])
	h[len(h)-1] = sample
	for i := range len(h) - delayTicks + 1 {
		delay = max(delay, slices.Min(h[i:i+delayTicks]))
	}
	if delay < SlowWriteDelay/slowStoreFactor {
		return 0
	}
	return time.Millisecond << (bits.Len64(uint64(delay.Milliseconds())) - 1)
}

// isHung reports whether all of the latest delayTicks samples have reached hungWriteDelay.
func (h *delayHistory) isHung() bool { return slices.Min(h[len(h)-delayTicks:]) >= hungWriteDelay }

// isOutlier reports whether delay is slow, and far above the delays of more than half of the live
// members among peers.
func isOutlier(delay time.Duration, peers []core.Peer, v *View) bool {
	var others []time.Duration
	for _, p := range peers {
		if _, isMember := slices.BinarySearch(v.ids, p.Node); isMember && p.Liveness != core.Down {
			others = append(others, p.State.WriteDelay)
		}
	}
	slices.Sort(others)
	return len(others) > 0 && delay >= max(SlowWriteDelay, slowStoreFactor*others[len(others)/2])
}

// update performs steps 1 and 2 for one sample. It calls publish if the assessment has changed.
func (m *StoreMonitor) update(sample time.Duration, gossip Gossip, v *View, publish func()) {
	delay := m.history.add(sample)
	slow := delay > 0 && isOutlier(delay, gossip.Members(), v)
	last := m.Speed()
	speed := StoreSpeed{WriteDelay: delay, Slow: slow, Hung: slow && m.history.isHung()}
	if speed == last {
		return
	}
	m.speed.Store(&speed)
	publish()
	switch {
	case speed.Slow && !last.Slow:
		m.logger.Warn("the store is slow, so the other nodes avoid this one; check the disk", "write_delay", speed.WriteDelay)
	case last.Slow && !speed.Slow:
		m.logger.Info("the store is no longer slower than those of the other nodes")
	}
}

// check returns an error that matches core.ErrRefused if the node's store hangs.
func (m *StoreMonitor) check() error {
	if speed := m.Speed(); speed.Hung {
		return fmt.Errorf("writes to the store of node %s take more than %s; use another node: %w", m.name, speed.WriteDelay, core.ErrRefused)
	}
	return nil
}
