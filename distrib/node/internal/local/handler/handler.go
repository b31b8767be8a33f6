// Package handler executes the requests that coordinators send to a node. It applies them to the
// node's own replica, or to its hints if the node acts as a fallback.
//
// Package server fills in a Handler, and package transport calls it. Test clusters get the same
// Handler from package handlertest. This package must therefore not import the coordinators or the
// rebalancer.
//
// All methods are safe for concurrent use.
package handler

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Handler implements transport.Handler. Its fields must be set before the first request, and must
// not change afterwards.
type Handler struct {
	Name     string // the node's name, for errors
	Data     *replica.Replica
	Hints    *hint.Hints
	Recovery *recovery.Tracker
	Clock    *hlc.Clock // timestamps of ballots
	Disk     Disk       // optional

	Node      Node
	Placement Placement
	Repairer  Repairer // optional if no peer salvages keys or delegates repairs
	// RunningAttempt answers register.Request.Attempt. It is optional if the node has no
	// transactions.
	RunningAttempt func(inSlotOf distrib.OpID) (attempt distrib.OpID, ok bool)

	replicaReads atomic.Int64
}

// Node is the server to which the handler belongs.
type Node interface {
	// Topology returns the latest topology that the node knows.
	Topology() *core.Topology
	// Busy reports whether the node is serving clients. See core.Page.Busy.
	Busy() bool
	// StartForwarded executes a linearizable operation with the node's own proposer.
	StartForwarded(deadline time.Time, key, operation []byte, done func([]byte, error))
}

// Placement tracks the node's place in the ring, as topology.Rebalancer does.
type Placement interface {
	// View returns the current view. Its epoch cannot retire until release is called.
	View() (v *ring.View, release func())
	// CanAcceptWrites returns an error if the node must not store new hints.
	CanAcceptWrites() error
}

// Repairer answers the requests that concern repairs, as repair.Repairer does.
type Repairer interface {
	// AwaitedOwners names the nodes for which the rebuild is waiting, or returns "".
	AwaitedOwners() string
	// SalvageKeys lists the entries that are still readable, even in a damaged range.
	SalvageKeys(r *core.KeysRequest) (core.Page, error)
	// AcceptDelegation handles a request that has a core.RangeHashesRequest.Delegate.
	AcceptDelegation(r *core.RangeHashesRequest) error
}

// Disk tracks the free space for a node's store.
type Disk interface {
	// Full reports whether the node must refuse new values, to leave the remaining space to deletes
	// and to its metadata.
	Full() bool
	// OnDelete is called for each delete that the node accepts while the disk is full.
	OnDelete()
}

// Reserve implements transport.Handler.
func (h *Handler) Reserve(_ context.Context, r *core.ReserveRequest) (*core.Reservation, error) {
	if r.HintFor != 0 {
		return h.Hints.Reserve(r)
	}
	return h.Data.Reserve(r)
}

// StartMerge implements transport.Handler.
func (h *Handler) StartMerge(r *core.MergeRequest, done func(siblings int, err error)) {
	if err := h.checkSpace(func() bool { return addsValue(r.Record, nil) || (r.HintFor == 0 && h.Data.SharesLargeValue(r.Key)) }); err != nil {
		done(0, err)
		return
	}
	if r.HintFor != 0 {
		if err := h.Placement.CanAcceptWrites(); err != nil {
			done(0, err)
			return
		}
		done(h.Hints.Merge(r))
		return
	}
	sync := r.Sync
	if sync == core.SyncNow {
		sync = core.SyncLater
	}
	merged, err := h.Data.Merge(r.Key, r.Record, sync)
	if err != nil || sync == r.Sync {
		done(merged.Siblings, err)
		return
	}
	h.Data.SyncAsync(func(err error) { done(merged.Siblings, err) })
}

// MergePage implements transport.Handler.
func (h *Handler) MergePage(ctx context.Context, r *core.MergePageRequest) (changed int, err error) {
	if err := h.checkSpace(func() bool {
		return slices.ContainsFunc(r.Entries, func(k core.PageEntry) bool { return addsValue(k.Record, nil) })
	}); err != nil {
		return 0, err
	}
	if h.Node.Topology().Restoring() != nil { // the pages of a restore consist of sorted new keys
		changed, err = h.Data.Copier.Backfill(ctx, r.Entries)
	} else {
		changed, err = h.Data.Copier.MergePage(r.Entries)
	}
	// Even tombstones fail once the reserve is gone. A rebuild must then be able to skip this node.
	if err != nil && h.Disk != nil && h.Disk.Full() {
		err = fmt.Errorf("%w: %w", err, core.ErrDiskFull)
	}
	if err != nil || mutants.Enabled(mutants.SkipPageSync) {
		return changed, err
	}
	return changed, h.Data.SyncTo(r.Sync)
}

// ReplicaReads returns the number of calls of Read so far.
func (h *Handler) ReplicaReads() int64 { return h.replicaReads.Load() }

// Read implements transport.Handler.
func (h *Handler) Read(_ context.Context, r *core.ReadRequest) (*core.ReadReply, error) {
	h.replicaReads.Add(1)
	if r.HintFor != 0 {
		record, err := h.Hints.Read(r)
		if r.Digest {
			return &core.ReadReply{Dots: vclock.Dots(record)}, err
		}
		if bytes := (core.PageEntry{Key: r.Key, Record: record}).Bytes(); r.MaxBytes > 0 && bytes > r.MaxBytes && !r.OmitValues {
			return &core.ReadReply{Withheld: bytes}, err
		}
		return &core.ReadReply{Record: record}, err
	}
	if err := h.checkRebuilt(r.AllowIncomplete, r.Acceptor); err != nil {
		return nil, err
	}
	return h.Data.Answer(r)
}

// checkRebuilt rejects a read during a rebuild, unless the caller accepts incomplete data. It also
// rejects a read that relies on registers that the node has not restored yet.
func (h *Handler) checkRebuilt(allowIncomplete bool, q core.AcceptorQuery) error {
	state := h.Recovery.State()
	if !state.HasRecords() && !allowIncomplete && !mutants.Enabled(mutants.ReadDuringRebuild) {
		return h.explainWait(fmt.Errorf("node %s is rebuilding from other replicas and cannot serve reads yet: %w", h.Name, core.ErrRefused))
	}
	if q == core.AcceptorRequired && !state.HasRegisters() {
		return h.explainWait(replica.ErrRegisterRebuilding)
	}
	return nil
}

// explainWait names the nodes that the rebuild is waiting for in a refusal, if there are any.
func (h *Handler) explainWait(refusal error) error {
	if h.Repairer == nil || h.Repairer.AwaitedOwners() == "" {
		return refusal
	}
	return fmt.Errorf("waiting for %s: %w", h.Repairer.AwaitedOwners(), refusal)
}

// RangeHashes implements transport.Handler.
func (h *Handler) RangeHashes(_ context.Context, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if r.Delegate != 0 {
		return nil, h.Repairer.AcceptDelegation(r)
	}
	return h.Data.Digests.RangeHashes(r)
}

// StartStep implements transport.Handler. It never waits for another node, because a rebalance can
// retire an epoch only after all requests under that epoch have finished.
func (h *Handler) StartStep(key, request []byte, done func(reply []byte, err error)) {
	v, release := h.Placement.View()
	reply, durable, err := h.step(v, key, request)
	if err != nil || durable {
		release()
		done(reply, err)
		return
	}
	h.Data.SyncStepAsync(func(err error) {
		release()
		if err != nil {
			reply = nil
		}
		done(reply, err)
	})
}

func (h *Handler) replyToPing(inSlotOf distrib.OpID) []byte {
	if inSlotOf == (distrib.OpID{}) || h.RunningAttempt == nil {
		return nil
	}
	if attempt, ok := h.RunningAttempt(inSlotOf); ok {
		return attempt[:]
	}
	return nil
}

// step applies a Paxos request to the acceptor for key. If durable is false, the caller must fsync
// before it sends the reply.
func (h *Handler) step(v *ring.View, key, request []byte) (reply []byte, durable bool, err error) {
	q, err := register.DecodeRequest(request)
	if err != nil {
		return nil, false, fmt.Errorf("%w: %w", err, core.ErrRefused)
	}
	if q.Kind == register.Ping {
		return h.replyToPing(q.Attempt), true, nil
	}
	// A ballot's time is only an order, so the acceptor handles even one that is too far ahead to
	// be observed. Its own clock may be the wrong one.
	_ = h.Clock.Observe(q.Ballot.Time)
	state := h.Recovery.State()
	if !state.CanAccept() || (q.Kind != register.Accept && !state.CanVote()) {
		return nil, false, h.explainWait(replica.ErrRegisterRebuilding)
	}
	if q.Kind == register.Accept {
		// A read may have to propose the current value again.
		if err := h.checkSpace(func() bool {
			stored, _ := h.Data.Read(key)
			return q.Intends || (!q.UseReserve && addsValue(q.Value.Record, stored))
		}); err != nil {
			return nil, false, err
		}
	}
	r, durable, err := h.Data.Step(key, h.Recovery.Fence(v.Epoch()), state.RejoinEpoch, &q)
	if err != nil {
		return nil, false, err
	}
	return register.AppendReply(nil, &r), durable, nil
}

// Learn implements transport.Handler.
func (h *Handler) Learn(_ context.Context, decisions []byte) ([]byte, error) {
	list, err := register.DecodeDecisions(decisions)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", err, core.ErrRefused)
	}
	state := h.Recovery.State()
	if !state.CanAccept() {
		return nil, replica.ErrRegisterRebuilding
	}
	// A value from an earlier epoch may have been deleted and reaped since. The reply then reports
	// the key as lagging. After a restart, the cached view can be older than the persisted fence.
	v, release := h.Placement.View()
	defer release()
	for i := range list {
		if list[i].Ballot.Epoch < max(h.Recovery.Fence(v.Epoch()), state.RejoinEpoch) {
			list[i].Value = register.Value{}
		}
	}
	if err := h.checkSpace(func() bool {
		return slices.ContainsFunc(list, func(d register.Decision) bool { return addsValue(d.Value.Record, nil) })
	}); err != nil {
		return nil, err
	}
	lagging, err := h.Data.Learn(list)
	if err != nil {
		return nil, err
	}
	return register.AppendLagging(nil, lagging), nil
}

// StartOperate implements transport.Handler.
func (h *Handler) StartOperate(deadline time.Time, key, operation []byte, done func([]byte, error)) {
	h.Node.StartForwarded(deadline, key, operation, done)
}

// Keys implements transport.Handler.
func (h *Handler) Keys(_ context.Context, r *core.KeysRequest) (core.Page, error) {
	switch r.Source {
	case core.FromSalvage:
		return h.Repairer.SalvageKeys(r)
	case core.FromComplete:
		if !h.Recovery.State().CanSupplyCopy(r.Content) {
			return core.Page{}, fmt.Errorf("node %s is rebuilding from other replicas: %w", h.Name, core.ErrDamaged)
		}
	case core.FromReadable:
		if err := h.checkRebuilt(false, r.Acceptor); err != nil {
			return core.Page{}, err
		}
	}
	page, err := h.Data.Keys(r)
	page.Busy = h.Node.Busy()
	return page, err
}

// checkSpace returns core.ErrDiskFull if the disk is full and the write stores a new value.
func (h *Handler) checkSpace(storesValue func() bool) error {
	switch disk := h.Disk; {
	case disk == nil || !disk.Full():
	case storesValue():
		return core.ErrDiskFull
	default:
		disk.OnDelete()
	}
	return nil
}

// addsValue reports whether r has a version that is neither a tombstone, nor dropped, nor
// covered by stored.
func addsValue(r, stored core.Record) bool {
	return slices.ContainsFunc(r, func(v distrib.Sibling) bool {
		return !v.Value.Deleted && !v.Value.Dropped && !vclock.Covers(stored, v.Dot)
	})
}
