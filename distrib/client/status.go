package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// OpStatus is the status of an earlier linearizable write, as reported by Client.OpStatus.
type OpStatus uint8

const (
	// HistoryExpired means that the cluster can no longer determine whether the write was applied.
	// The write is too old, or the client that issued it learned its outcome and has moved on. Read
	// the key and decide from its value.
	HistoryExpired OpStatus = iota
	// Committed means that the write was applied. It may have been overwritten since.
	Committed
	// Aborted means that the write was not applied and never will be.
	Aborted
)

// String returns "HISTORY_EXPIRED", "COMMITTED" or "ABORTED".
func (s OpStatus) String() string { return [...]string{"HISTORY_EXPIRED", "COMMITTED", "ABORTED"}[s] }

var opStatuses = map[api.OpStatusResponse_Status]OpStatus{
	api.OpStatusResponse_COMMITTED:       Committed,
	api.OpStatusResponse_HISTORY_EXPIRED: HistoryExpired,
	api.OpStatusResponse_ABORTED:         Aborted,
}

// OpStatus finds out whether a linearizable write was applied to key. Call it after the write has
// ended with the outcome Unknown, with the OpID and Since of its Error. An eventually consistent
// write has no status, and is retried with its ticket instead.
//
// OpStatus is not a pure read: if the write has not been applied, OpStatus aborts it, so that a
// delayed attempt cannot apply it later.
func (c *Client) OpStatus(ctx context.Context, key []byte, id distrib.OpID, since distrib.Timestamp) (OpStatus, error) {
	const name = "op-status"
	if err := cmp.Or(c.namespace.Load().CheckKey(key), checkStatusQuery(id, since)); err != nil {
		return HistoryExpired, invalid(name, key, err)
	}
	request := &api.OpStatusRequest{Namespace: c.opts.Namespace, Key: bytes.Clone(key), OpId: id[:], Since: uint64(since)}
	return c.queryStatus(ctx, name, [][]byte{key}, func(bool) *api.SessionRequest {
		return &api.SessionRequest{Op: &api.SessionRequest_OpStatus{OpStatus: request}}
	})
}

func checkStatusQuery(id distrib.OpID, since distrib.Timestamp) error {
	if id == (distrib.OpID{}) || since == 0 {
		return errors.New("the operation ID or its start time is zero; pass OpID and Since from the error of a linearizable write")
	}
	return nil
}

// queryStatus asks for the status of a write of the given keys.
func (c *Client) queryStatus(ctx context.Context, name string, keys [][]byte, newRequest func(bool) *api.SessionRequest) (OpStatus, error) {
	key := keys[0]
	op := c.newOperation(name, key)
	defer op.free()
	op.readOnly, op.newRequest = true, newRequest
	response, err := op.run(ctx)
	if err != nil {
		return HistoryExpired, err
	}
	m := response.GetOpStatus()
	status, ok := opStatuses[m.GetStatus()]
	if !ok {
		err := fmt.Errorf("the node returned the status %s, which this client does not know; upgrade the client", m.GetStatus())
		return HistoryExpired, &Error{Op: name, Key: bytes.Clone(key), Outcome: Failed, Reason: api.ReasonUnavailable,
			Message: fmt.Sprintf("%s %q: %s", name, key, err), Cause: err}
	}
	if status != Aborted { // the write may have been applied after it ended
		for _, key := range keys {
			c.stale.noteWrite(key, c.now())
		}
	}
	return status, nil
}
