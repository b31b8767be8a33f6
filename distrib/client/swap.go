package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
)

// Expected is the condition of a compare-and-swap. Set one field. If several are set, the first one
// applies. The zero value is an empty Context, so it expects that the key has never been written,
// or has been reaped since.
type Expected struct {
	// Value, if not nil, expects that the key has exactly one value, and that it equals Value. An
	// empty non-nil slice expects an empty value.
	Value []byte
	// Absent expects that the key has no value: it was never written, was deleted or has expired.
	Absent bool
	// Exists expects that the key has at least one value.
	Exists bool
	// WrittenBy, if not zero, expects that the key has exactly one value, and that the
	// linearizable write with this ID created it.
	WrittenBy distrib.OpID
	// Context expects that the key has not been written since the read that returned this
	// context. Only it and Exists can replace several siblings.
	Context []byte

	// Type is the type that the key's value must have. It applies only if Value is set.
	Type distrib.Type
}

// SwapOptions configures CompareAndSwap, PutIfAbsent and DeleteIf. Its fields have the same meaning
// as those of PutOptions.
type SwapOptions struct {
	TTL     time.Duration
	Expires time.Time
	OpID    distrib.OpID
	Retried bool
	Since   distrib.Timestamp
	Type    distrib.Type

	uncommitted bool   // after a mismatch, Swap.Current may be uncommitted
	attempt     uint32 // see api.CompareAndSwapRequest.Attempt
	digest      []byte // see api.CompareAndSwapRequest.RequestDigest
}

// Swap is the result of a compare-and-swap whose outcome is known.
type Swap struct {
	// Swapped reports whether the condition held, so that the write was applied.
	Swapped bool
	// Mismatch is nil if Swapped is set. Otherwise it is ErrSiblings if one value was expected and
	// the key has several, and ErrMismatch in all other cases.
	Mismatch error
	// Current is the state of the key after the operation, and is never nil. If an earlier
	// attempt had already applied the write, Current may show later writes by other clients.
	Current *Item
	// Version is the version that the swap created, as described at Put.Version, even if Current
	// shows later writes. If Swapped is not set, it is the key's current version.
	Version uint64
	// OpID is the ID of the write.
	OpID distrib.OpID
}

// CompareAndSwap atomically sets key to value if the key is in the expected state. It is always
// linearizable. A condition that does not hold is not an error: check Swap.Swapped.
//
// If the error has the outcome Unknown, the swap may have been applied. Retry it with the error's
// OpID and Since and with Retried set, or call OpStatus.
func (c *Client) CompareAndSwap(ctx context.Context, key []byte, expected Expected, value []byte, o SwapOptions) (*Swap, error) {
	return c.swap(ctx, "compare-and-swap", key, expected, distrib.Value{Data: value}, o)
}

// PutIfAbsent sets key to value if the key has no value. It is CompareAndSwap with Expected.Absent.
func (c *Client) PutIfAbsent(ctx context.Context, key, value []byte, o SwapOptions) (*Swap, error) {
	return c.swap(ctx, "put-if-absent", key, Expected{Absent: true}, distrib.Value{Data: value}, o)
}

// DeleteIf deletes key if it is in the expected state. It behaves like CompareAndSwap, except that
// SwapOptions.TTL, Expires and Type must be zero.
func (c *Client) DeleteIf(ctx context.Context, key []byte, expected Expected, o SwapOptions) (*Swap, error) {
	return c.swap(ctx, "delete-if", key, expected, distrib.Value{Deleted: true}, o)
}

func (c *Client) swap(ctx context.Context, name string, key []byte, expected Expected, v distrib.Value, o SwapOptions) (*Swap, error) {
	err := errors.Join(c.namespace.Load().CheckKey(key), distrib.CheckValue(v.Data))
	if err == nil {
		err = checkExpiry(o.TTL, o.Expires)
	}
	if err == nil && o.TTL > 0 && v.Deleted {
		err = fmt.Errorf("TTL is %s, but a delete cannot have a TTL", o.TTL)
	}
	if err == nil && !o.Expires.IsZero() && v.Deleted {
		err = errors.New("a delete cannot have an expiry time")
	}
	if err = errors.Join(err, checkRetry(o.Retried, o.OpID, o.Since)); err != nil {
		return nil, invalid(name, key, err)
	}
	value := bytes.Clone(v.Data)
	expected.Value, expected.Context = bytes.Clone(expected.Value), bytes.Clone(expected.Context)
	return reissueIfAborted(ctx, c, o.OpID != distrib.OpID{}, func(ctx context.Context) (*Swap, error) {
		op := c.newOperation(name, key)
		defer op.free()
		if expected.WrittenBy != (distrib.OpID{}) && o.attempt == 0 {
			op.allowance = c.allowance.Take(hotkey.IDOf("", key), len(key)+len(value))
		}
		id := op.initLinearizable(o.OpID, o.Retried, o.Since)
		op.newRequest = func(retried bool) *api.SessionRequest {
			r := &api.CompareAndSwapRequest{
				Namespace: c.opts.Namespace, Key: op.key, Value: value, Delete: v.Deleted,
				TtlMs: ceilMillis(o.TTL), ExpiresMs: expiryMillis(o.Expires), Type: api.ValueType(o.Type), AcceptCollections: true,
				OpId: id, Retried: retried, Since: uint64(op.since), Uncommitted: o.uncommitted, Attempt: o.attempt, RequestDigest: o.digest,
			}
			expected.setOn(r)
			return &api.SessionRequest{AcceptChunks: true, Op: &api.SessionRequest_CompareAndSwap{CompareAndSwap: r}}
		}
		response, err := op.run(ctx)
		if err != nil {
			return nil, err
		}
		swap := c.swapFromProto(key, response.GetCompareAndSwap(), op.id)
		c.clock.observeSiblings(swap.Current.Siblings)
		return swap, nil
	})
}

// setOn sets the condition of r.
func (e Expected) setOn(r *api.CompareAndSwapRequest) {
	switch {
	case e.Value != nil:
		r.Expect = &api.CompareAndSwapRequest_ExpectValue{ExpectValue: e.Value}
		r.ExpectType = api.ValueType(e.Type)
	case e.Absent:
		r.Expect = &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}
	case e.Exists:
		r.Expect = &api.CompareAndSwapRequest_ExpectExists{ExpectExists: true}
	case e.WrittenBy != distrib.OpID{}:
		r.Expect = &api.CompareAndSwapRequest_ExpectWrittenBy{ExpectWrittenBy: e.WrittenBy[:]}
	default:
		r.Expect = &api.CompareAndSwapRequest_ExpectContext{ExpectContext: e.Context}
	}
}
