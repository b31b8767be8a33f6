package reclaim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

const hintTarget = 2

// node has a Reclaimer, and is its Store and its Disk.
type node struct {
	*storetest.Mem
	reclaimer            *Reclaimer
	topology             *core.Topology
	deletes, compactions int
	full                 bool
}

func (n *node) DiskBytes() int64 { return 1000 }

func (n *node) Full() bool { return n.full }

func (n *node) OnDelete() { n.deletes++ }

func (n *node) Compact(context.Context) error {
	n.compactions++
	return nil
}

func start(t *testing.T, s *storetest.Mem, topology *core.Topology) *node {
	n := &node{Mem: s, topology: topology}
	isOrphan := func(key []byte) bool { return n.topology.IsOrphan(key) }
	epochs, err := replica.NextIncarnation(s, 0)
	require.NoError(t, err)
	hints, err := hint.Open(hint.Options{Store: s, Node: 1, ActorEpochs: epochs, IsOrphan: isOrphan, MaxAge: 1 << 62})
	require.NoError(t, err)
	n.reclaimer = &Reclaimer{
		Store: n, Disk: n, Hints: hints, Logger: slog.New(slog.DiscardHandler),
		Data:     replica.New(replica.Options{Store: s, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: epochs, IsOrphan: isOrphan}),
		Topology: func() *core.Topology { return n.topology },
		Pacer:    transfer.Pacer{Throttle: func(context.Context, int) error { return nil }},
	}
	return n
}

// merge stores a value both as a record and as a hint.
func (n *node) merge(key []byte, expires int64) (errs [2]error) {
	record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 3}, Counter: 1}, Value: distrib.Value{Data: []byte("v"), Expires: expires}}}
	_, errs[0] = n.reclaimer.Data.Merge(key, record, core.SyncLater)
	_, errs[1] = n.reclaimer.Hints.Merge(&core.MergeRequest{Key: key, Record: record, HintFor: hintTarget})
	return errs
}

// values counts the records and the hints that have their bytes.
func (n *node) values(t *testing.T) (count int) {
	require.NoError(t, n.reclaimer.forEachReplica(func(r *replica.Replica) error {
		return r.Scan(0, 1<<64-1, func(_ []byte, h core.Head) error {
			count += len(h.Record[0].Value.Data)
			return nil
		})
	}))
	return count
}

func TestDropExpiredNeedsClusterTime(t *testing.T) {
	began := time.Unix(1_700_000_000, 0)
	for name, c := range map[string]struct {
		peers          []uint64
		offset         time.Duration // of the node's clock
		probes, silent bool          // silent means that the peers stop answering afterwards
		full, drops    bool
	}{
		"single node":    {probes: true, drops: true},
		"checked":        {peers: []uint64{2, 3}, probes: true, drops: true},
		"one peer down":  {peers: []uint64{2, 0}, probes: true, drops: true},
		"skewed":         {peers: []uint64{2, 3}, probes: true, offset: time.Hour},
		"minority":       {peers: []uint64{2, 0, 0, 0}, probes: true},
		"small, no room": {probes: true, full: true},
		"unchecked":      {peers: []uint64{2, 3}},
		"never reached":  {peers: []uint64{0, 0}, probes: true},
		"isolated":       {peers: []uint64{2, 3}, probes: true, silent: true},
	} {
		t.Run(name, func(t *testing.T) {
			elapsed, silent := time.Duration(0), false
			monitor := clockoffset.New(clockoffset.Options{
				Read:  func() (time.Time, time.Duration) { return began.Add(elapsed + c.offset), elapsed },
				Peers: func() []uint64 { return c.peers },
				Send: func(node uint64, done func(clockoffset.Reply, error)) {
					if node == 0 || silent {
						done(clockoffset.Reply{}, core.ErrUnreachable)
						return
					}
					done(clockoffset.Reply{Wall: began.Add(elapsed).UnixNano()}, nil)
				},
			})
			for ; elapsed < 30*time.Second; elapsed += clockoffset.PollInterval {
				if c.probes {
					monitor.Poll()
				}
				silent = c.silent
			}
			n := start(t, storetest.NewMem(), &core.Topology{})
			n.reclaimer.Time, n.full = monitor, c.full
			oldest := began.Add(elapsed - clockoffset.DefaultMaxOffset).UnixMilli()
			require.Zero(t, n.merge([]byte("expired"), began.UnixMilli()))
			require.Zero(t, n.merge([]byte("live for a slow clock"), oldest+1))
			require.NoError(t, n.reclaimer.DropExpired(t.Context()))
			require.Equal(t, map[bool]int{true: 2, false: 4}[c.drops], n.values(t))
			require.Equal(t, c.drops, n.deletes > 0)
		})
	}
}

func TestDeleteOrphansResumes(t *testing.T) {
	const keys = 100
	a, b := &core.Namespace{Name: "a"}, &core.Namespace{Name: "b"}
	both := &core.Topology{Namespaces: core.Namespaces{*a, *b}}
	n := start(t, storetest.NewMem(), both)
	for i := range keys {
		for _, namespace := range []*core.Namespace{nil, a, b} {
			require.Zero(t, n.merge(namespace.Stored(fmt.Append(nil, i)), 0))
		}
	}
	onlyB, err := both.WithoutNamespace("a")
	require.NoError(t, err)
	// run restarts the node, and calls DeleteOrphans until that has read a number of pages.
	errStopped := errors.New("stopped")
	run := func(topology *core.Topology, pages int) error {
		n = start(t, n.Crash(n.Unsynced()), topology)
		n.reclaimer.Pacer.Throttle = func(context.Context, int) error {
			pages--
			if pages < 0 {
				return errStopped
			}
			return nil
		}
		return n.reclaimer.DeleteOrphans(t.Context())
	}
	const pass = 3 << partBits // a page of hints, of records and of registers for each part
	require.NoError(t, run(both, 0))
	require.ErrorIs(t, run(onlyB, pass/2), errStopped)
	require.Greater(t, n.values(t), 2*2*keys)
	require.NoError(t, run(onlyB, pass/2), "the second call must not start over")
	require.Equal(t, 2*2*keys, n.values(t))
	require.Equal(t, 1, n.compactions)
	for _, err := range n.merge(a.Stored([]byte("late")), 0) {
		require.ErrorIs(t, err, core.ErrRefused)
	}
	require.NoError(t, run(onlyB, 0), "a finished pass is not repeated")
	require.Zero(t, n.compactions)

	require.NoError(t, run(both, pass), "a start from an older cached topology")
	require.Zero(t, n.merge(a.Stored([]byte("late")), 0))
	require.NoError(t, run(onlyB, pass))
	require.Equal(t, 2*2*keys, n.values(t))

	none, err := onlyB.WithoutNamespace("b")
	require.NoError(t, err)
	n = start(t, n.Mem, none)
	failures := []error{core.ErrDamaged}
	n.reclaimer.Pacer.Throttle = func(context.Context, int) (err error) {
		err, failures = errors.Join(failures...), nil
		return err
	}
	require.ErrorIs(t, n.reclaimer.DeleteOrphans(t.Context()), core.ErrDamaged)
	require.NoError(t, run(none, pass>>partBits), "only the damaged part is left")
	require.Equal(t, 2*keys, n.values(t))
}
