package server

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of convergence
//
// Replicas converge without a manual repair, because for every incomplete write some node keeps a
// dirty mark or a hint, or repairs the range after losing one:
//
//  1. A coordinator marks a key dirty if a write misses an owner and no hint replaces it.
//  2. After a crash, a node repairs the ranges that it owns. That covers the writes that it lost,
//     and its unfinished writes to its own keys.
//  3. It also repairs the ranges of its write intents, which cover its unfinished writes to other
//     keys. See antientropy/intents.go.
//  4. A node that has lost its store has lost its hints, marks and intents too, so it marks the
//     whole ring after its rebuild. The members do the same when they remove a dead node.
//  5. A hint goes to all owners of its key, because a repair may have run while the hint was the
//     only copy of a write.
//  6. A write or a commit may arrive after its sender has repaired the range, possibly in a later
//     incarnation. The receiver then marks the key dirty.
//  7. An owner may acknowledge a write, lose it in a crash, and repair the range before the write
//     reaches the other owners. The repair in step 2 therefore counts only if it begins two
//     antientropy.InFlightWindows after the start, and the sender of a request that takes longer
//     than one window marks the key dirty.
//  8. A linearizable write may exist only in the owners' registers, so a repair reads those too.
//     A rebuild after a restart skips that step, and leaves its ranges dirty. See
//     repair/decisions.go.
//  9. A node may pass its marks on to an owner, which counts as its repair in step 6. See
//     repair/delegate.go.

// trackedTransport is the transport of the coordinators. It implements steps 3 and 7.
type trackedTransport struct {
	Transport
	s *Server
}

// afterIntent records an intent for key in the background, and then calls send or fail.
func (t trackedTransport) afterIntent(key []byte, send func(), fail func(error)) {
	t.s.Quorum.Go(func() {
		if err := t.recordIntent(key); err != nil {
			fail(err)
			return
		}
		send()
	})
}

// covers reports whether a crash of this node would lead to a repair of key.
func (t trackedTransport) covers(key []byte) bool {
	v, release := t.s.Rebalancer.View()
	release()
	token := ring.TokenOf(key)
	var buf [2 * ring.MaxReplicas]ring.Replica
	for _, owner := range v.AppendReplicas(buf[:0], token) {
		if owner.Node == t.s.Quorum.Self && (v.Steady() || owner.Configs == ring.BothConfigs) {
			return true
		}
	}
	return t.s.Dirty.RenewIntent(token.Hi) || mutants.Enabled(mutants.SkipWriteIntents)
}

// recordIntent waits for an fsync, unless the key is covered already.
func (t trackedTransport) recordIntent(key []byte) error {
	if t.covers(key) {
		return nil
	}
	if err := t.s.Dirty.RecordIntent(ring.TokenOf(key).Hi); err != nil {
		return fmt.Errorf("record a write intent: %w: %w", err, core.ErrUnreachable)
	}
	return nil
}

// isLate reports whether a request that was sent at began has succeeded too late.
func (t trackedTransport) isLate(began time.Time, err error) bool {
	return err == nil && t.s.Quorum.Clock.Now().Sub(began) > antientropy.InFlightWindow
}

func (t trackedTransport) markIfLate(began time.Time, key []byte, err error) {
	if t.isLate(began, err) {
		t.s.Quorum.MarkDirtyAsync(bytes.Clone(key))
	}
}

func (t trackedTransport) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (siblings int, err error) {
	began, err := t.s.Quorum.Clock.Now(), t.recordIntent(r.Key)
	if err == nil {
		siblings, err = t.Transport.Merge(ctx, to, r)
	}
	t.markIfLate(began, r.Key, err)
	return siblings, err
}

// timed wraps the callback of a request that starts now, to mark key dirty if the reply is late.
func timed[T any](t trackedTransport, key []byte, done func(T, error)) func(T, error) {
	began := t.s.Quorum.Clock.Now()
	return func(reply T, err error) {
		t.markIfLate(began, key, err)
		done(reply, err)
	}
}

func (t trackedTransport) StartMerge(deadline time.Time, to uint64, r *core.MergeRequest, done func(int, error)) {
	finish := timed(t, r.Key, done)
	if t.covers(r.Key) {
		t.Transport.StartMerge(deadline, to, r, finish)
		return
	}
	t.afterIntent(r.Key, func() { t.Transport.StartMerge(deadline, to, r, finish) }, func(err error) { done(0, err) })
}

// StartStep tracks every request that has a key, because any of them may announce a decision.
func (t trackedTransport) StartStep(deadline time.Time, to uint64, key, request []byte, done func([]byte, error)) {
	if len(key) == 0 {
		t.Transport.StartStep(deadline, to, key, request, done)
		return
	}
	finish := timed(t, key, done)
	if t.covers(key) {
		t.Transport.StartStep(deadline, to, key, request, finish)
		return
	}
	t.afterIntent(key, func() { t.Transport.StartStep(deadline, to, key, request, finish) }, func(err error) { done(nil, err) })
}

// StartLearn needs no intent, because the steps that decided the values have just renewed theirs.
func (t trackedTransport) StartLearn(deadline time.Time, to uint64, decisions []byte, done func([]byte, error)) {
	began := t.s.Quorum.Clock.Now()
	t.Transport.StartLearn(deadline, to, decisions, func(lagging []byte, err error) {
		if t.isLate(began, err) {
			eachKey(decisions, func(key []byte) { t.markIfLate(began, key, nil) })
		}
		done(lagging, err)
	})
}

// eachKey calls f with the key of each encoded decision. Malformed decisions have had no effect.
func eachKey(decisions []byte, f func(key []byte)) {
	list, _ := register.DecodeDecisions(decisions)
	for i := range list {
		f(list[i].Key)
	}
}

// DirtyMarker marks the keys whose replicas may differ. It implements steps 1 and 6.
type DirtyMarker struct {
	dirty  *antientropy.DirtySet // set by Start
	sched  sched.Scheduler
	logger *slog.Logger

	repairs antientropy.RepairTracker
	marks   sched.WaitGroup // goroutines started by OnWrite
}

// OnRangeHashes records that a peer has started to repair a range on this node.
func (m *DirtyMarker) OnRangeHashes(from uint64, sent core.NodeTime, r *core.RangeHashesRequest) {
	m.repairs.RecordRepair(from, sent, r.First, r.Last)
}

// OnWrite is called after a write or a Paxos request from a peer has been applied. It marks the key
// dirty if that peer's repair of the range may have missed the write.
func (m *DirtyMarker) OnWrite(from uint64, sent core.NodeTime, key []byte) {
	if len(key) > 0 && m.repairs.MayHaveMissed(from, sent, key) {
		key := bytes.Clone(key)
		m.marks.Go(m.sched, func() { m.mark(key) }) // the caller must not block
	}
}

// OnLearn is like OnWrite, for decisions.
func (m *DirtyMarker) OnLearn(from uint64, sent core.NodeTime, decisions []byte) {
	if m.repairs.RepairedSince(from, sent) {
		eachKey(decisions, func(key []byte) { m.OnWrite(from, sent, key) })
	}
}

// mark records that the replicas of key may differ.
func (m *DirtyMarker) mark(key []byte) {
	logError(m.logger, "failed to mark a key's range dirty; its replicas may differ", m.dirty.Mark(ring.TokenOf(key).Hi))
}

// Wait waits for the goroutines that OnWrite has started, which write to the store. Call it before
// closing the store.
func (m *DirtyMarker) Wait() { m.marks.Wait(m.sched) }
