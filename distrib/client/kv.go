package client

import (
	"context"
	"errors"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// GetOptions configures Get. The zero value reads from a sloppy quorum.
type GetOptions struct {
	// Level is the consistency level of the read.
	Level Level
	// Repair makes the read wait for read repair: stale replicas among those that answered are
	// brought up to date before Get returns.
	Repair bool
	// MaxStaleness, if not zero, accepts a result that the same get could have returned had it
	// started up to this much earlier. The client's cache or a read replica of a hot key can then
	// answer it. The bound does not extend a TTL, and does not hide this client's own writes.
	// See docs/cluster/stale-reads.md.
	//
	// The bound is rounded down to a millisecond. It excludes Linearizable and Repair, and has no
	// effect in a namespace with distrib.PromoteAlways.
	MaxStaleness time.Duration

	uncommitted bool // see UpdateOptions.AllowUncommitted
	omitValues  bool // as in api.GetRequest
}

// PutOptions configures Put. The zero value overwrites the key at a sloppy quorum.
type PutOptions struct {
	// Level is the consistency level of the write.
	Level Level
	// Context identifies the versions that this write replaces. Take it from the Item or the Put
	// of an earlier operation on the same key. If it is empty, the write overwrites the key.
	//
	// In an eventually consistent write, the versions that Context does not cover remain as
	// siblings, except in a last-write-wins namespace. A linearizable write fails with ErrMismatch
	// unless Context covers all current versions.
	Context []byte
	// TTL is the lifetime of the value, rounded up to a millisecond. Zero means forever.
	TTL time.Duration
	// Expires, if not zero, is the time at which the value expires, rounded down to a millisecond.
	// TTL must then be zero. If the time has passed, the write still replaces earlier versions, and
	// the key is absent afterwards.
	Expires time.Time
	// Ticket retries an eventually consistent write whose outcome was Unknown. Set it to
	// Error.Ticket, and pass the same key, value and Type. The ticket holds the Context and the
	// expiry time of the earlier call.
	Ticket []byte
	// OpID identifies a linearizable write. If it is zero, the client generates one. To retry such
	// a write whose outcome was Unknown, set it to Error.OpID.
	OpID distrib.OpID
	// Retried must be set if an earlier call with the same OpID may have been applied.
	Retried bool
	// Since is the Error.Since of that earlier call. It is required if Retried is set, and is
	// otherwise ignored.
	Since distrib.Timestamp
	// Type is the type of the value. For a collection, pass the result of collection.Encode.
	Type distrib.Type
}

// DeleteOptions configures Delete. Its fields have the same meaning as those of PutOptions.
type DeleteOptions struct {
	Level   Level
	Context []byte
	Ticket  []byte
	OpID    distrib.OpID
	Retried bool
	Since   distrib.Timestamp
}

// Put is the result of a successful put, delete or update.
type Put struct {
	// Context covers this write and the versions that it replaced. Pass it to the next write of
	// the key to replace this one without reading first.
	Context []byte
	// Siblings is the number of siblings after the write, as far as the coordinator knows.
	// More than 1 means that the write was concurrent with others. An eventually consistent write
	// counts the tombstone of a delete, but a linearizable write does not. See the field Siblings
	// of [api.PutResponse] for the full rule.
	Siblings int
	// Acknowledged lists the nodes that counted towards the write quorum. It is empty for a
	// linearizable write, which takes a majority of the key's replicas.
	Acknowledged []Ack
	// OpID is the ID of a linearizable write, and is otherwise zero.
	OpID distrib.OpID
	// Version is the version that a linearizable write created, as described at Item.Version. No
	// other write of the key has the same one. It is 0 for any other write.
	Version uint64
}

// Get reads key. A missing key is not an error: Get then returns an Item whose Found method returns
// false.
func (c *Client) Get(ctx context.Context, key []byte, o GetOptions) (*Item, error) {
	op, cached, err := c.getOperation(ctx, key, o)
	if op == nil {
		return cached, err
	}
	defer op.free()
	return op.getResult(op.run(ctx))
}

// getOperation returns the operation for a get, or its result from the cache, or an error.
func (c *Client) getOperation(ctx context.Context, key []byte, o GetOptions) (*operation, *Item, error) {
	if err := errors.Join(c.namespace.Load().CheckKey(key), o.Level.check(), o.checkStaleness()); err != nil {
		return nil, nil, invalid("get", key, err)
	}
	cached, stale := c.beginStaleGet(ctx, key, o)
	if cached != nil {
		return nil, cached, nil
	}
	op := c.newOperation("get", key)
	op.readOnly, op.linearizable, op.stale = true, c.IsLinearizable(o.Level), stale
	op.newRequest = func(bool) *api.SessionRequest {
		return &api.SessionRequest{AcceptChunks: true, Op: &api.SessionRequest_Get{Get: &api.GetRequest{
			Namespace: c.opts.Namespace, Key: op.key, Level: o.Level.toProto(), Repair: o.Repair, Uncommitted: o.uncommitted,
			MaxStalenessMs: op.stale.boundMillis, Spread: uint32(op.stale.spread), OmitValues: o.omitValues, AcceptCollections: true,
		}}}
	}
	return op, nil, nil
}

func (o *operation) getResult(response *api.SessionResponse, err error) (*Item, error) {
	if err != nil {
		return nil, err
	}
	if !o.stale.began.IsZero() {
		o.client.finishStaleGet(o.key, o.stale, response.GetGet())
	}
	item := o.client.itemFromProto(o.key, response.GetGet())
	if o.linearizable {
		o.client.clock.observeSiblings(item.Siblings)
	}
	return item, nil
}

// Put writes value to key. It replaces the earlier values, or only those that PutOptions.Context
// covers. A concurrent write may remain as a sibling.
//
// If Put returns an *Error with the outcome Unknown, the write may have been applied. See the
// package comment for how to proceed.
func (c *Client) Put(ctx context.Context, key, value []byte, o PutOptions) (*Put, error) {
	return c.runWrite(ctx, putName, key, value, o)
}

// Delete deletes key by writing a tombstone. A tombstone follows the same rules as the value of a
// Put.
func (c *Client) Delete(ctx context.Context, key []byte, o DeleteOptions) (*Put, error) {
	return c.runWrite(ctx, deleteName, key, nil, PutOptions{
		Level: o.Level, Context: o.Context, Ticket: o.Ticket, OpID: o.OpID, Retried: o.Retried, Since: o.Since,
	})
}
