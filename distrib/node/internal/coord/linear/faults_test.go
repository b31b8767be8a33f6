package linear

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestOperateFaults checks that histories are linearizable under delayed, lost and duplicated
// messages, partitions, crashes, wrong liveness information and epoch changes. It also checks that
// operations succeed again once the faults end.
func TestOperateFaults(t *testing.T) {
	seeds := uint64(200)
	if testing.Short() {
		seeds = 20
	}
	sums := map[string]int{}
	for seed := range testenv.Seeds(t, seeds) {
		f := newFaultyCluster(t, seed)
		f.run()
		require.Empty(t, check.Verify(check.History{Steps: f.steps, Replicas: 3}).Violations, "seed %d", seed)
		for _, s := range f.steps {
			sums[s.Outcome.String()]++
		}
		sums["handed"] += f.forwarded
		sums["resolved"] += f.statusQueries
		sums["repeated"] += f.retries
	}
	t.Log(sums)
	for _, label := range []string{"OK", "FAILED", "UNKNOWN", "handed", "resolved", "repeated"} {
		require.Greater(t, sums[label], int(seeds)/10, label)
	}
}

// TestRefusedSteps checks that an owner that rejects every request blocks nothing. An operation
// either succeeds without it, or fails quickly with an error that names it.
func TestRefusedSteps(t *testing.T) {
	rebuilding := fmt.Errorf("node is rebuilding: %w", core.ErrRefused)
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	cut := func(is bool) {
		s.cut[[2]uint64{owners[0].id, owners[2].id}] = is
	}
	cut(true)
	require.NoError(t, owners[0].operate("k", putOp("0")).err)
	cut(false)
	owners[0].kill()
	owners[0].start()
	owners[1].refuses = rebuilding
	r := owners[0].operate("k", register.Operation{})
	require.NoError(t, r.err, "a value that only one owner has must be proposed again to the owner that replies")
	require.Equal(t, "0", texts(r.Record))
	require.Less(t, r.took, 100*time.Millisecond)

	owners[2].kill()
	owners[0].peerStatus[owners[2].id] = core.Down
	r = owners[0].operate("other", putOp("1"))
	require.Equal(t, coordinator.Failed, r.outcome(t))
	require.Less(t, r.took, 400*time.Millisecond)
	require.ErrorContains(t, r.err, fmt.Sprintf("n%d refused: node is rebuilding", owners[1].id))
	require.ErrorContains(t, r.err, fmt.Sprintf("n%d down", owners[2].id))
	r, _ = owners[0].begin("other", putOp("2"))
	s.run(50 * time.Millisecond)
	owners[1].refuses = nil
	s.await(func() bool { return r.done })
	require.NoError(t, r.err, "a brief rejection must be retried")
}

// TestRebuildingFirstOwner cuts each link between the owners. An owner that has a quorum must be
// the only proposer.
func TestRebuildingFirstOwner(t *testing.T) {
	for _, link := range [][2]int{{0, 1}, {0, 2}, {1, 2}} {
		s := newDefaultCluster(t, 1, 4)
		owners := s.owners("k")
		owners[0].rebuilding = true
		a, b := owners[link[0]], owners[link[1]]
		networkFaults[0](s, a, b)
		a.peerStatus[b.id], b.peerStatus[a.id] = core.Down, core.Down
		proposers := map[uint64]bool{}
		for _, n := range s.nodes {
			require.NoError(t, n.operate("k", putOp("v")).err, "link %v, through n%d", link, n.id)
			state, err := owners[1].handler.Data.Register([]byte("k"))
			require.NoError(t, err)
			proposers[state.Promised.Node] = true
		}
		require.Len(t, proposers, 1, "link %v", link)
	}
}

// A slow owner that refuses the duplicates of a request may still answer the original.
func TestRefusedDuplicates(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	owners := s.owners("k")
	owners[2].kill()
	owners[0].peerStatus[owners[2].id] = core.Down
	owners[1].pausedUntil = time.Second
	put, _ := owners[0].begin("k", putOp("0"))
	s.run(10 * time.Millisecond)
	owners[1].pausedUntil, owners[1].refuses = 0, core.ErrOverloaded
	s.run(900 * time.Millisecond)
	owners[1].refuses = nil
	s.await(func() bool { return put.done })
	require.NoError(t, put.err)
}

// TestLostAcceptIsUnknown checks that a write whose accept replies time out is UNKNOWN and not
// FAILED.
func TestLostAcceptIsUnknown(t *testing.T) {
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	require.NoError(t, owners[0].operate("k", putOp("0")).err)
	for _, n := range owners {
		s.cut[[2]uint64{n.id, owners[0].id}] = true // including its replies to itself
	}
	require.Equal(t, coordinator.Failed, owners[0].operate("k", casOp("0", "1")).outcome(t), "only the query was sent")
	clear(s.cut)
	require.NoError(t, owners[0].operate("k", putOp("0")).err)
	s.run(time.Second)
	clear(s.kinds)
	r, _ := owners[0].begin("k", casOp("0", "1"))
	s.await(func() bool { return s.kinds[register.Accept] > 0 })
	for _, n := range owners {
		s.cut[[2]uint64{n.id, owners[0].id}] = true
	}
	s.await(func() bool { return r.done })
	require.Equal(t, coordinator.Unknown, r.outcome(t))
	clear(s.cut)
	got := owners[1].operate("k", register.Operation{})
	require.NoError(t, got.err)
	require.Equal(t, "1", texts(got.Record))
}

// TestLateMismatch checks that a mismatch from a forwarded attempt is not returned while a later
// attempt may still succeed.
func TestLateMismatch(t *testing.T) {
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	require.NoError(t, owners[0].operate("k", putOp("0")).err)
	owners[0].delayResults = true
	r, _ := owners[2].begin("k", casOp("1", "2"))
	s.await(func() bool { return len(owners[0].held) > 0 })
	for _, n := range owners[:2] {
		s.cut[[2]uint64{owners[2].id, n.id}] = true
	}
	s.run(200 * time.Millisecond) // the forward times out, and another attempt starts
	owners[0].held[0]()
	s.run(50 * time.Millisecond)
	require.NoError(t, owners[0].operate("k", putOp("1")).err)
	clear(s.cut)
	s.await(func() bool { return r.done })
	require.NoError(t, r.err)
	require.Contains(t, []register.Verdict{register.Done, register.AlreadyApplied}, r.Verdict)
	require.Equal(t, "2", texts(r.Record))
}

// TestClose checks that a closed coordinator rejects forwarded operations, and that the forwarding
// node then executes them itself.
func TestClose(t *testing.T) {
	s := newCluster(t, 1, 5)
	owners := s.owners("k")
	require.NoError(t, owners[2].operate("k", putOp("0")).err)
	s.run(time.Second)
	require.Equal(t, 1, s.forwarded)
	owners[0].c.Close()
	owners[0].c.StartForwarded(time.Now(), []byte("k"), register.AppendOperation(nil, &register.Operation{}), func(_ []byte, err error) {
		require.ErrorIs(t, err, core.ErrRefused)
	})
	require.Zero(t, owners[0].admitted())
	r := owners[2].operate("k", casOp("0", "1"))
	require.NoError(t, r.err)
	require.Equal(t, register.Done, r.Verdict)
	require.Less(t, r.took, 100*time.Millisecond)
}

// faultyCluster is a cluster with random clients and faults.
type faultyCluster struct {
	*cluster
	steps         []check.Step
	lastOpID      uint64
	open          int
	healing       bool
	epoch         uint64
	statusQueries int
	retries       int
}

func newFaultyCluster(t testing.TB, seed uint64) *faultyCluster {
	f := &faultyCluster{cluster: newCluster(t, seed, 3+2*(seed%2)), epoch: 1}
	f.loss, f.maxDelay = []int{0, 10, 100}[seed%3], []time.Duration{2, 10, 40}[seed/3%3]*time.Millisecond
	f.noEventual = seed%4 >= 2
	return f
}

func (f *faultyCluster) run() {
	for i := range 5 {
		f.client(i + 1)
	}
	f.fault()
	f.cluster.run(4 * time.Second)
	f.healing, f.loss, f.maxDelay = true, 0, 2*time.Millisecond
	clear(f.cut)
	for _, n := range f.nodes {
		if n.life == nil {
			n.start()
		}
		clear(n.peerStatus)
	}
	f.views = map[uint64]*ring.View{}
	f.cluster.run(6 * time.Second)
	require.Zero(f.t, f.open, "some operations never completed")
	for _, key := range faultyKeys {
		r := f.nodes[0].operate(key, register.Operation{})
		require.NoError(f.t, r.err)
		f.record(check.Step{Key: key, Call: int64(f.now - r.took), Return: int64(f.now)}, r)
	}
	f.cluster.run(6 * time.Second)
	for _, n := range f.nodes {
		n.c.Wait()
		require.Zero(f.t, n.admitted())
	}
}

// fault injects random faults until healing starts.
func (f *faultyCluster) fault() {
	f.after(f.between(10*time.Millisecond, 400*time.Millisecond), func() {
		if f.healing {
			return
		}
		n := f.nodes[f.rng.IntN(len(f.nodes))]
		m := f.nodes[f.rng.IntN(len(f.nodes))]
		lasts := f.between(10*time.Millisecond, 900*time.Millisecond)
		switch f.rng.IntN(5) {
		case 0:
			if n.life == nil {
				break
			}
			n.kill()
			f.after(lasts, func() {
				if n.life == nil {
					n.start()
				}
			})
		case 1, 2: // a one-way or two-way partition
			f.cut[[2]uint64{n.id, m.id}] = n != m
			if f.rng.IntN(2) == 0 {
				f.cut[[2]uint64{m.id, n.id}] = n != m
			}
			f.after(lasts, func() {
				delete(f.cut, [2]uint64{n.id, m.id})
				delete(f.cut, [2]uint64{m.id, n.id})
			})
		case 3:
			n.peerStatus[m.id] = []core.Liveness{core.Up, core.Suspect, core.Down}[f.rng.IntN(3)]
		case 4: // a new epoch, which the nodes learn at different times
			f.epoch++
			v := ring.Steady(f.ring(f.epoch, uint64(len(f.nodes))))
			for _, n := range f.nodes {
				f.after(f.between(0, 300*time.Millisecond), func() {
					if old := f.views[n.id]; !f.healing && (old == nil || old.Epoch() < v.Epoch()) {
						f.views[n.id] = v
					}
				})
			}
			f.view = v
		}
		f.fault()
	})
}

var faultyKeys = []string{"a", "b"}

// client issues random operations, one at a time.
func (f *faultyCluster) client(id int) {
	last := ""
	var next func()
	next = func() {
		f.after(f.between(0, 20*time.Millisecond), func() {
			if f.healing {
				return
			}
			f.lastOpID++
			op := distrib.OpID{8: byte(id)}
			binary.BigEndian.PutUint64(op[:], f.lastOpID)
			s := check.Step{Key: faultyKeys[f.rng.IntN(2)], Client: id, Call: int64(f.now), Op: op, Value: fmt.Sprint(f.lastOpID)}
			o := putOp(s.Value)
			switch f.rng.IntN(4) {
			case 0:
				s.Op, s.Value, o = distrib.OpID{}, "", register.Operation{}
			case 1:
				s.If, o.If = check.IfAbsent, register.IfAbsent
			case 2:
				s.If, s.Expect = check.IfValue, last
				o = casOp(last, s.Value)
			}
			o.ID, o.Since, o.NoEventualWrites = s.Op, f.timestamp(), f.noEventual
			f.open++
			f.try(s, o, 1+f.rng.IntN(2), func(r *opResult) {
				f.open--
				if r.err == nil && len(r.Record) == 1 {
					last = string(r.Record[0].Value.Data)
				}
				next()
			})
		})
	}
	next()
}

// try executes an operation. If the outcome is unknown, it retries, and may finally query the
// operation's status.
func (f *faultyCluster) try(s check.Step, o register.Operation, tries int, then func(*opResult)) {
	f.send(s.Key, o, func(r *opResult) {
		unknown := r.outcome(f.t) == coordinator.Unknown
		switch {
		case unknown && tries > 1:
			f.retries++
			o.Retried = true
			f.try(s, o, tries-1, then)
		case unknown && f.rng.IntN(2) == 0:
			f.send(s.Key, register.Operation{ID: s.Op, Kind: register.OpStatus, Since: o.Since}, func(status *opResult) {
				f.statusQueries++
				switch {
				case status.err != nil || status.Verdict == register.HistoryExpired:
					f.record(s, r)
				case status.Verdict == register.AlreadyApplied:
					s.Return, s.FoundUnknown = int64(f.now), true
					f.steps = append(f.steps, s)
				default:
					s.Return, s.Outcome = int64(f.now), check.Failed
					f.steps = append(f.steps, s)
				}
				then(r)
			})
		default:
			if r.outcome(f.t) == coordinator.Failed && o.Retried && !errors.Is(r.err, ErrCancelled) {
				// The first attempt may still be applied.
				r.err = &coordinator.Error{Outcome: coordinator.Unknown, NodeName: f.nodes[0].name}
			}
			s.Return = int64(f.now)
			f.record(s, r)
			then(r)
		}
	})
}

// record adds a step and its result to the history.
func (f *faultyCluster) record(s check.Step, r *opResult) {
	switch r.outcome(f.t) {
	case coordinator.Failed:
		s.Outcome = check.Failed
	case coordinator.Unknown:
		s.Outcome = check.Unknown
	default:
		s.Mismatch, s.FoundUnknown = r.Verdict == register.Mismatch, r.Verdict == register.AlreadyApplied
		for _, v := range r.Record {
			if !s.FoundUnknown {
				s.Found = append(s.Found, v.Op)
			}
		}
	}
	f.steps = append(f.steps, s)
}

// send sends an operation to a random node, as a client would.
func (f *faultyCluster) send(key string, o register.Operation, then func(*opResult)) {
	n := f.nodes[f.rng.IntN(len(f.nodes))]
	ended := false
	end := func(r *opResult) {
		if !ended {
			ended = true
			then(r)
		}
	}
	failed := coordinator.Failed
	if o.Kind == register.Put {
		failed = coordinator.Unknown
	}
	timeout := f.between(50*time.Millisecond, 1500*time.Millisecond)
	// The client gives up if the node was killed.
	f.after(timeout+100*time.Millisecond, func() { end(&opResult{err: &coordinator.Error{Outcome: failed, NodeName: n.name}}) })
	f.after(f.between(0, time.Millisecond), func() {
		if n.life == nil {
			return
		}
		cancel := n.c.StartOperate(context.Background(), []byte(key), o, func(out *Result, err error) {
			r := &opResult{Result: out, err: err}
			f.after(f.between(0, time.Millisecond), func() { end(r) })
		})
		n.do(n.life, timeout, func() { cancel(context.DeadlineExceeded) })
	})
}
