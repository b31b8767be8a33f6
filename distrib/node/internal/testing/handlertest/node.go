// Package handlertest runs the production peer handler in test clusters. A cluster provides only
// the network and its faults:
//
//	n := handlertest.Start(t, replica.Options{Store: storetest.NewMem(), Node: id})
//	reply, err := n.Read(ctx, request) // in the cluster's core.Transport
//
// The methods of Node are safe for concurrent use.
package handlertest

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/handler"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// Node is the storage and the peer handler of one incarnation of a node.
type Node struct {
	handler.Handler
	Incarnation uint64

	t testing.TB
}

// Start begins a new incarnation on opts.Store, and fills in opts.Prefix and opts.ActorEpochs. The
// node needs no rebuild and accepts hints. To serve linearizable operations, the caller must set
// Handler.Node and Handler.Placement.
func Start(t testing.TB, opts replica.Options) *Node {
	t.Helper()
	epochs, err := replica.NextIncarnation(opts.Store, 0)
	require.NoError(t, err)
	opts.Prefix, opts.ActorEpochs = core.DataPrefix(), epochs
	hints, err := hint.Open(hint.Options{Store: opts.Store, Node: opts.Node, ActorEpochs: epochs})
	require.NoError(t, err)
	tracker, err := recovery.OpenTracker(opts.Store)
	require.NoError(t, err)

	n := &Node{Incarnation: epochs.Incarnation(), t: t}
	n.Handler = handler.Handler{
		Name: fmt.Sprintf("n%d", opts.Node), Data: replica.New(opts), Hints: hints, Recovery: tracker, Clock: hlc.New(time.Now),
		Node: Proposer(nil), Placement: View(nil),
	}
	require.NoError(t, n.Data.Versions.Load(opts.Store))
	if err := n.Data.IndexVersions(nil, func(float64, int) error { return nil }); !errors.Is(err, core.ErrDamaged) {
		require.NoError(t, err)
	}
	return n
}

// SetRebuildState makes the node answer as it does during that kind of rebuild.
func (n *Node) SetRebuildState(r recovery.Rebuild) { require.NoError(n.t, n.Recovery.SetRebuild(r)) }

// Merge calls StartMerge and waits for its result.
func (n *Node) Merge(r *core.MergeRequest) (siblings int, err error) {
	result := make(chan error, 1)
	n.StartMerge(r, func(n int, err error) {
		siblings = n
		result <- err
	})
	err = <-result
	return siblings, err
}

// View is a handler.Placement that always accepts hints.
type View func() (v *ring.View, release func())

// View calls f.
func (f View) View() (v *ring.View, release func()) { return f() }

// CanAcceptWrites returns nil.
func (View) CanAcceptWrites() error { return nil }

// Proposer is a handler.Node that only executes forwarded operations.
type Proposer func(deadline time.Time, key, operation []byte, done func([]byte, error))

// StartForwarded calls f.
func (f Proposer) StartForwarded(deadline time.Time, key, operation []byte, done func([]byte, error)) {
	f(deadline, key, operation, done)
}

// Topology returns an empty topology.
func (Proposer) Topology() *core.Topology { return &core.Topology{} }

// Busy returns false.
func (Proposer) Busy() bool { return false }
