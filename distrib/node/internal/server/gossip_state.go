package server

import (
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// statePublisher gossips the state of this node.
type statePublisher struct {
	node       membership
	gossip     Gossip
	rebalancer *topology.Rebalancer
	monitor    *StoreMonitor
	describe   func(*core.NodeState) // as in Options

	dataBytes, hintBytes atomic.Uint64
	publishing           sync.Mutex // keeps an older state from overtaking a newer one
}

// publish gossips the current state. It does not use the store.
func (p *statePublisher) publish() {
	p.publishing.Lock()
	defer p.publishing.Unlock()
	speed := p.monitor.Speed()
	state := core.NodeState{
		Epoch: p.rebalancer.OldestEpoch(), Incarnation: p.node.Self().Incarnation, DataBytes: p.dataBytes.Load(), HintBytes: p.hintBytes.Load(),
		WriteDelay: speed.WriteDelay, Slow: speed.Slow,
	}
	if p.describe != nil {
		p.describe(&state)
	}
	p.gossip.SetState(state)
}

// measureSizes updates the sizes that the node gossips. Every change of them is sent to all nodes.
func (p *statePublisher) measureSizes(store Store, hints *hint.Hints) {
	var hintBytes uint64
	for _, k := range hints.Backlogs() {
		hintBytes += uint64(k.Bytes)
	}
	p.hintBytes.Store(hintBytes)
	p.dataBytes.Store(uint64(store.DiskBytes()))
}
