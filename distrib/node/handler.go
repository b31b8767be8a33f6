package node

import (
	"context"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hint"
	"github.com/cambiumdb/cambium/distrib/internal/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/transport"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// handler carries out what coordinators ask of the node: for itself, or for a node that it keeps hints for.
type handler struct {
	name  string
	data  *replica.Replica
	hints *hint.Hints
	// rebuildState says whether the node may lack what counted as stored.
	rebuildState func() recovery.Rebuild
	registers    *recovery.Registers
	clock        *hlc.Clock
	// view is where keys lie; what goes on under it ends with release.
	view func() (v *ring.View, release func())
	// canAcceptWrites says why the node keeps nothing for others.
	canAcceptWrites func() error
	// operate carries out linearizable operations.
	operate func(deadline time.Time, key, operation []byte, done func(result []byte, err error))
}

var _ transport.Handler = (*handler)(nil)

// Put implements transport.Handler.
func (h *handler) Put(_ context.Context, r *core.PutRequest) (*core.PutReply, error) {
	if r.HintFor != 0 {
		if err := h.canAcceptWrites(); err != nil {
			return nil, err
		}
		return h.hints.Put(r)
	}
	w, err := h.data.Put(r.Key, replica.Write{Op: r.Op, Past: r.Past, Value: r.Value, Sync: r.Sync, Retried: r.Retried})
	if err != nil {
		return nil, err
	}
	return &core.PutReply{Sibling: w.Sibling, Siblings: w.Siblings}, nil
}

// StartMerge implements transport.Handler.
func (h *handler) StartMerge(r *core.MergeRequest, done func(error)) {
	if r.HintFor != 0 {
		err := h.canAcceptWrites()
		if err == nil {
			err = h.hints.Merge(r)
		}
		done(err)
		return
	}
	sync := r.Sync
	if sync == core.SyncNow {
		sync = core.SyncLater
	}
	if _, err := h.data.Merge(r.Key, r.Record, sync); err != nil || sync == r.Sync {
		done(err)
		return
	}
	h.data.SyncAsync(done)
}

// Read implements transport.Handler.
func (h *handler) Read(_ context.Context, r *core.ReadRequest) (*core.ReadReply, error) {
	if r.HintFor != 0 {
		record, err := h.hints.Read(r)
		if r.Digest {
			return &core.ReadReply{Dots: vclock.Dots(record)}, err
		}
		return &core.ReadReply{Record: record}, err
	}
	if err := h.checkRebuilt(r.AllowIncomplete); err != nil {
		return nil, err
	}
	if r.Digest {
		dots, linearizable, err := h.data.Digest(r.Key)
		return &core.ReadReply{Dots: dots, Linearizable: linearizable}, err
	}
	held, err := h.data.Get(r.Key)
	return &core.ReadReply{Record: held.Record, Linearizable: held.Linearizable}, err
}

// checkRebuilt refuses reads that would count as long as the node may lack something.
func (h *handler) checkRebuilt(allowIncomplete bool) error {
	if state := h.rebuildState(); state != recovery.RebuildNone && !allowIncomplete {
		return fmt.Errorf("node %s is being refilled from the others: what it holds does not count yet: %w", h.name, core.ErrRefused)
	}
	return nil
}

// RangeHashes implements transport.Handler.
func (h *handler) RangeHashes(_ context.Context, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return h.data.RangeHashes(r)
}

// StartStep implements transport.Handler. It waits for no other node: an epoch is over where none of its requests is under way.
func (h *handler) StartStep(key, request []byte, done func(reply []byte, err error)) {
	v, release := h.view()
	reply, durable, err := h.step(v, key, request)
	if err != nil || durable {
		release()
		done(reply, err)
		return
	}
	h.data.SyncStepAsync(func(err error) {
		release()
		if err != nil {
			reply = nil
		}
		done(reply, err)
	})
}

// step takes a step of a register. Unless durable is true, the reply is to be told when it is.
func (h *handler) step(v *ring.View, key, request []byte) (reply []byte, durable bool, err error) {
	q, err := register.DecodeRequest(request)
	if err != nil {
		return nil, false, fmt.Errorf("%w: %w", err, core.ErrRefused)
	}
	if err := h.clock.Observe(q.Ballot.Time); err != nil { // what it decides would expire values by that clock
		return nil, false, fmt.Errorf("ballot %v: %w: %w", q.Ballot, err, core.ErrRefused)
	}
	if h.registers.Lost() {
		return nil, false, replica.ErrRegisterRebuilding
	}
	r, durable, err := h.data.Step(key, h.registers.Fence(v.Epoch()), h.registers.RejoinEpoch(), &q)
	if err != nil {
		return nil, false, err
	}
	return register.AppendReply(nil, &r), durable, nil
}

// Learn implements transport.Handler.
func (h *handler) Learn(_ context.Context, decisions []byte) ([]byte, error) {
	list, err := register.DecodeDecisions(decisions)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", err, core.ErrRefused)
	}
	if h.registers.Lost() {
		return nil, replica.ErrRegisterRebuilding
	}
	lagging, err := h.data.Learn(list)
	if err != nil {
		return nil, err
	}
	return register.AppendLagging(nil, lagging), nil
}

// StartOperate implements transport.Handler.
func (h *handler) StartOperate(deadline time.Time, key, operation []byte, done func([]byte, error)) {
	h.operate(deadline, key, operation, done)
}

// Keys implements transport.Handler.
func (h *handler) Keys(_ context.Context, r *core.KeysRequest) ([]core.KeyDots, error) {
	if err := h.checkRebuilt(!r.Records); err != nil { // who compares asks for no records, who scans does
		return nil, err
	}
	return h.data.Keys(r)
}
