package quorum

import (
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// WriteOptions configures a put or a delete.
type WriteOptions struct {
	W      int  // acknowledgements required: 1 to N, All, or 0 for a majority of N
	Strict bool // use only the key's owners, never fallbacks
	Sync   core.Sync

	// The remaining fields determine the write's version, so StartStore ignores them.
	Context   vclock.Clock // the versions that this write overwrites
	Overwrite bool         // also replace all acknowledged versions
	Now       int64        // as in core.ReserveRequest
	// Timestamp, if not nil, replaces the value's timestamp once the past is fixed. It must not
	// block.
	Timestamp func() distrib.Timestamp
}

// WriteResult is the result of a successful put or delete.
type WriteResult struct {
	Dot vclock.Dot
	// Context covers this write and the versions that it overwrote.
	Context vclock.Clock
	// Siblings is the highest number of siblings that a replica had when it acknowledged.
	// See core.CountSiblings.
	Siblings int
	// Acks lists the replicas that counted toward the quorum.
	Acks []Ack
}

// Put reserves a version of key and stores it on W replicas. Each call is a new write. If value is
// a tombstone, Put deletes the key. It retains key and value.Data for background replication, so
// the caller must not modify them afterwards.
func (c *Coordinator) Put(ctx context.Context, key []byte, value distrib.Value, o WriteOptions) (*WriteResult, error) {
	return coordinator.Await(ctx, func(done func(*WriteResult, error)) func(error) { return c.StartPut(ctx, key, value, o, done) })
}

// StartPut is the non-blocking form of Put. It calls done exactly once, possibly before it returns.
// done runs on goroutines that deliver replies, so it must not block.
//
// ctx applies only to requests to the local replica. When ctx ends, the caller must call cancel. If
// the put is still undecided, done then receives an error that wraps cause. Its outcome is Failed
// if no replica can have stored the write, and Unknown otherwise.
func (c *Coordinator) StartPut(
	ctx context.Context, key []byte, value distrib.Value, o WriteOptions, done func(*WriteResult, error),
) (cancel func(cause error)) {
	w, err := c.admitWrite(ctx, key, value, o)
	if err != nil {
		return reject(done, err)
	}
	var canceler hotkey.Canceler
	canceler.Add(w.reserve(func(t *Ticket, err error) {
		if err != nil {
			w.release()
			done(nil, err)
			return
		}
		canceler.Add(w.store(t, false, done))
	}))
	return canceler.Cancel
}

// write is a put or a delete that has been admitted and has pinned a view.
type write struct {
	c           *Coordinator
	ctx         context.Context
	key         []byte
	value       distrib.Value
	bytes       int // size of the key and value
	slot        admission.Slot
	opts        WriteOptions
	view        *ring.View
	releaseView func()
	need        jointCount
}

// admitWrite validates and admits a write. The caller must call either release or store.
func (c *Coordinator) admitWrite(ctx context.Context, key []byte, value distrib.Value, o WriteOptions) (*write, error) {
	w := &write{c: c, ctx: ctx, key: key, value: value, bytes: len(key) + len(value.Data), opts: o}
	if err := errors.Join(distrib.CheckKey(key), distrib.CheckValue(value.Data)); err != nil {
		return nil, fmt.Errorf("%s: %w", w.verb(), err)
	}
	var err error
	if w.slot, err = c.Admit(key, w.bytes, admission.IsContinuation(ctx)); err != nil {
		return nil, fmt.Errorf("%s %q: %w", w.verb(), key, err)
	}
	w.view, w.releaseView = c.View()
	// Check after pinning the view, so that the check sees this topology or a later one.
	err = c.opts.CanAcceptWrites()
	if err == nil {
		w.need, err = writeQuorums(o.W, candidates{owners: w.owners()}.ownerCount())
	}
	if err != nil {
		w.release()
		return nil, fmt.Errorf("%s %q: %w", w.verb(), key, err)
	}
	return w, nil
}

// release ends a write that is not going to be stored.
func (w *write) release() {
	w.releaseView()
	w.slot.Release()
}

func (w *write) owners() []ring.Replica { return w.view.Replicas(ring.TokenOf(w.key)) }

func (w *write) candidates() candidates {
	return w.c.writeCandidates(w.view, ring.TokenOf(w.key), w.opts.Strict)
}

// verb returns the name of the write for error messages.
func (w *write) verb() string {
	if w.value.Deleted {
		return "delete"
	}
	return "put"
}

// failure returns the error of a write that has not reached its quorum. down lists the owners that
// it has skipped.
func (w *write) failure(outcome coordinator.Outcome, replicas []coordinator.ReplicaState, down []uint64, cause error) *coordinator.Error {
	e := &coordinator.Error{
		Op: w.verb(), Key: w.key, Outcome: outcome, Need: max(w.need[0], w.need[1]),
		Replicas: append(replicas, coordinator.DownReplicas(down)...), Err: cause, NodeName: w.c.NodeName,
	}
	for _, o := range w.candidates().owners {
		e.Owners = append(e.Owners, o.Node)
	}
	return e
}
