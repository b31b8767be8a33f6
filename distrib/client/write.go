package client

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
)

// write is a put or a delete whose arguments have been validated. An eventually consistent write
// takes two operations. The first reserves a version and returns its ticket. The second stores that
// version, so all of its attempts store the same one.
type write struct {
	name       string // putName or deleteName
	key, value []byte
	opts       PutOptions
}

// The names of the writes in errors.
const (
	putName    = "put"
	deleteName = "delete"
)

func (c *Client) newWrite(name string, key, value []byte, o PutOptions) (*write, error) {
	err := errors.Join(c.namespace.Load().CheckKey(key), distrib.CheckValue(value), o.Level.check(), checkExpiry(o.TTL, o.Expires))
	switch linearizable := c.IsLinearizable(o.Level); {
	case err != nil:
	case linearizable && len(o.Ticket) > 0:
		err = errors.New("the option Ticket applies only to eventually consistent writes; retry a linearizable write with OpID and Since")
	case linearizable:
		err = checkRetry(o.Retried, o.OpID, o.Since)
	case o.OpID != distrib.OpID{} || o.Retried || o.Since != 0:
		err = errors.New("the options OpID, Since and Retried apply only to linearizable writes; retry any other write with Ticket")
	}
	if err != nil {
		return nil, invalid(name, key, err)
	}
	o.Context, o.Ticket = bytes.Clone(o.Context), bytes.Clone(o.Ticket)
	return &write{name: name, key: key, value: value, opts: o}, nil
}

func (w *write) isDelete() bool { return w.name == deleteName }

// hasIdentity reports whether the caller has chosen the write's ticket or operation ID.
func (o *PutOptions) hasIdentity() bool { return len(o.Ticket) > 0 || o.OpID != distrib.OpID{} }

// runWrite performs a put or a delete.
func (c *Client) runWrite(ctx context.Context, name string, key, value []byte, o PutOptions) (*Put, error) {
	w, err := c.newWrite(name, key, value, o)
	if err != nil {
		return nil, err
	}
	return reissueIfAborted(ctx, c, o.hasIdentity(), func(ctx context.Context) (*Put, error) {
		began, ticket := c.now(), w.opts.Ticket
		if reserve := c.reserveOperation(w); reserve != nil {
			response, err := reserve.run(ctx)
			reserve.free()
			if err != nil {
				return nil, err
			}
			ticket = response.GetReserve().GetTicket()
		}
		op := c.storeOperation(w, ticket)
		defer op.free()
		op.timeSpent = c.now() - began
		return op.putResult(op.run(ctx))
	})
}

// reissueIfAborted runs write, and runs it once more if the cluster has refused its identity for
// good. A node may reject one attempt and abort the operation ID, and a hedged attempt may report
// the abort first. A ticket may expire before its first use. write must use a new identity on each
// call. If the caller has chosen the identity, write runs only once.
func reissueIfAborted[T any](ctx context.Context, c *Client, callersIdentity bool, write func(context.Context) (T, error)) (T, error) {
	start := c.now()
	result, err := write(ctx)
	if callersIdentity || !needsNewIdentity(err) {
		return result, err
	}
	ctx, cancel := context.WithTimeout(ctx, c.opts.Timeout-(c.now()-start))
	defer cancel()
	return write(ctx)
}

// needsNewIdentity reports whether err shows that a write was not applied, and that only a new
// ticket or operation ID can apply it.
func needsNewIdentity(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && retry.NeedsNewIdentity(e.Reason, e.Outcome != Failed)
}

// reserveOperation returns the operation that gets a ticket for w, or nil if w needs none.
func (c *Client) reserveOperation(w *write) *operation {
	o := &w.opts
	if len(o.Ticket) > 0 || c.IsLinearizable(o.Level) {
		return nil
	}
	op := c.newOperation(w.name, w.key)
	op.readOnly, op.overwrite = true, len(o.Context) == 0
	request := &api.ReserveRequest{
		Namespace: c.opts.Namespace, Key: op.key, Level: o.Level.toProto(), Context: o.Context, Delete: w.isDelete(),
		TtlMs: ceilMillis(o.TTL), ExpiresMs: expiryMillis(o.Expires), Type: api.ValueType(o.Type),
	}
	if !w.isDelete() {
		digest := sha256.Sum256(w.value)
		request.ValueSha256 = digest[:]
	}
	op.newRequest = func(bool) *api.SessionRequest {
		return &api.SessionRequest{Op: &api.SessionRequest_Reserve{Reserve: request}}
	}
	return op
}

// storeOperation returns the operation that applies w. ticket is nil if w is linearizable.
func (c *Client) storeOperation(w *write, ticket []byte) *operation {
	o, value := w.opts, bytes.Clone(w.value) // a session may still send it after the operation has ended
	op := c.newOperation(w.name, w.key)
	op.overwrite = len(o.Context) == 0
	var id []byte
	if c.IsLinearizable(o.Level) {
		id = op.initLinearizable(o.OpID, o.Retried, o.Since)
	} else {
		op.ticket, op.callerRetried = ticket, len(o.Ticket) > 0
		o = PutOptions{Level: o.Level, Type: o.Type} // the ticket holds the other options
	}
	op.newRequest = func(retried bool) *api.SessionRequest {
		retried = retried && op.linearizable
		if w.isDelete() {
			return &api.SessionRequest{Op: &api.SessionRequest_Delete{Delete: &api.DeleteRequest{
				Namespace: c.opts.Namespace, Key: op.key, Level: o.Level.toProto(), Context: o.Context,
				Ticket: ticket, OpId: id, Retried: retried, Since: uint64(op.since), AcceptCollections: true,
			}}}
		}
		return &api.SessionRequest{Op: &api.SessionRequest_Put{Put: &api.PutRequest{
			Namespace: c.opts.Namespace, Key: op.key, Value: value, Level: o.Level.toProto(), Context: o.Context,
			TtlMs: ceilMillis(o.TTL), ExpiresMs: expiryMillis(o.Expires), Ticket: ticket, OpId: id, Retried: retried, Since: uint64(op.since),
			Type: api.ValueType(o.Type), AcceptCollections: true,
		}}}
	}
	return op
}

func (o *operation) putResult(response *api.SessionResponse, err error) (*Put, error) {
	if err != nil {
		return nil, err
	}
	return putFromProto(response.GetPut(), o.id), nil
}

// checkRetry validates the options that identify a linearizable write.
func checkRetry(retried bool, id distrib.OpID, since distrib.Timestamp) error {
	if retried && (id == distrib.OpID{} || since == 0) {
		return errors.New("the option Retried requires the OpID and the Since of the earlier call")
	}
	return nil
}

func checkExpiry(ttl time.Duration, expires time.Time) error {
	if ttl < 0 {
		return fmt.Errorf("TTL %s is negative; use 0 for a value that never expires", ttl)
	}
	if ttl > 0 && !expires.IsZero() {
		return errors.New("TTL and Expires are both set; set at most one")
	}
	return nil
}

// expiryMillis returns t as the API's expires_ms, in which only 0 means no expiry.
func expiryMillis(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return max(t.UnixMilli(), 1)
}

// ceilMillis returns d in milliseconds, rounded up.
func ceilMillis(d time.Duration) uint64 {
	return (uint64(d) + uint64(time.Millisecond) - 1) / uint64(time.Millisecond)
}
