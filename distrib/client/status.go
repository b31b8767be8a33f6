package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// OpStatus is the status of an earlier write, as reported by Client.OpStatus.
type OpStatus uint8

const (
	// NotSeen means that none of the nodes that answered knows the write. It may still be
	// applied later, so ask again or retry the write with the same OpID.
	NotSeen OpStatus = iota
	// Committed means that the write was applied. It may have been overwritten since.
	Committed
	// HistoryExpired means that the cluster can no longer determine whether the write was applied.
	// The key has had too many writes since, or the client that issued the write learned its
	// outcome and has moved on. Read the key and decide from its value.
	HistoryExpired
	// Aborted means that the write was not applied and never will be. Only linearizable keys
	// report this status.
	Aborted
)

// String returns "NOT_SEEN", "COMMITTED", "HISTORY_EXPIRED" or "ABORTED".
func (s OpStatus) String() string {
	return [...]string{"NOT_SEEN", "COMMITTED", "HISTORY_EXPIRED", "ABORTED"}[s]
}

var opStatuses = map[api.OpStatusResponse_Status]OpStatus{
	api.OpStatusResponse_NOT_SEEN:        NotSeen,
	api.OpStatusResponse_COMMITTED:       Committed,
	api.OpStatusResponse_HISTORY_EXPIRED: HistoryExpired,
	api.OpStatusResponse_ABORTED:         Aborted,
}

// OpStatusOptions configures Client.OpStatus. Copy both fields from the Error of the write.
type OpStatusOptions struct {
	// Linearizable must be set if the write was linearizable.
	Linearizable bool
	// Since is a cluster timestamp from before the write started. If it is zero, the result is
	// more likely to be HistoryExpired.
	Since distrib.Timestamp
}

// OpStatus finds out whether the write with the given ID was applied to key. Call it after a write
// has ended with the outcome Unknown. It also returns the nodes that answered.
//
// On a linearizable key, OpStatus is not a pure read: if the write has not been applied, OpStatus
// aborts it, so that a delayed attempt cannot apply it later.
func (c *Client) OpStatus(ctx context.Context, key []byte, id distrib.OpID, o OpStatusOptions) (OpStatus, []Ack, error) {
	const name = "op-status"
	err := c.namespace.CheckKey(key)
	if err == nil && id == (distrib.OpID{}) {
		err = errors.New("the operation ID is zero; pass the OpID from the error of the write")
	}
	if err != nil {
		return NotSeen, nil, invalid(name, key, err)
	}
	op := c.newOperation(name, key)
	defer op.free()
	op.read = true
	request := &api.OpStatusRequest{Namespace: c.opts.Namespace, Key: op.key, OpId: id[:], Since: uint64(o.Since)}
	request.Linearizable = o.Linearizable || c.IsLinearizable(Level{})
	op.newRequest = func(bool) *api.SessionRequest {
		return &api.SessionRequest{Op: &api.SessionRequest_OpStatus{OpStatus: request}}
	}
	response, err := op.run(ctx)
	if err != nil {
		return NotSeen, nil, err
	}
	m := response.GetOpStatus()
	status, ok := opStatuses[m.GetStatus()]
	if !ok {
		err := fmt.Errorf("the node returned the status %s, which this client does not know; upgrade the client", m.GetStatus())
		return NotSeen, nil, &Error{Op: name, Key: bytes.Clone(key), Outcome: Failed, Reason: api.ReasonUnavailable,
			Message: fmt.Sprintf("%s %q: %s", name, key, err), Cause: err}
	}
	if status != NotSeen && status != Aborted { // the write may have been applied after it ended
		c.stale.noteWrite(key, c.now())
	}
	return status, acksFromProto(m.GetAnswered()), nil
}
