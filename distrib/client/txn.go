package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// TxnItem is one key of a transaction, with an optional condition and an optional write. An item
// with neither only reads its key. A transaction that writes returns no values, not even for such
// an item, so read the keys first or use UpdateMany.
type TxnItem struct {
	Key []byte
	// If, if not nil, is the condition on the key. It cannot use Expected.WrittenBy.
	If *Expected
	// Value, if not nil, replaces all values of the key. An empty non-nil slice is an empty value.
	Value []byte
	// Delete deletes the key. It excludes Value.
	Delete bool
	// TTL, Expires and Type are as in PutOptions. They need Value.
	TTL     time.Duration
	Expires time.Time
	Type    distrib.Type
}

func (i TxnItem) writes() bool { return i.Value != nil || i.Delete }

// TxnOptions configures a transaction. Its fields have the same meaning as those of PutOptions. A
// transaction without writes ignores them.
type TxnOptions struct {
	OpID    distrib.OpID
	Retried bool
	Since   distrib.Timestamp

	keepKeys bool   // see api.TxnRequest.KeepKeys
	turn     uint64 // see api.TxnRequest.Turn
}

// TxnResult is the result of a transaction whose outcome is known.
type TxnResult struct {
	// Applied reports whether all conditions held, so that the writes, if any, were applied.
	Applied bool
	// Items has one result for each item, in the same order.
	Items []TxnItemResult
	// OpID is the ID of a transaction with writes, and is otherwise zero.
	OpID distrib.OpID

	turn uint64 // see api.TxnResponse.Turn
}

// TxnItemResult is the result for one key of a transaction.
type TxnItemResult struct {
	// Mismatch reports that the item's condition did not hold.
	Mismatch bool
	// Version is the key's version after the transaction, as described at Item.Version. It may be 0
	// if an earlier attempt had already applied the transaction.
	Version uint64
	// Current is the state of the key. It is nil if the transaction has written any key.
	Current *Item
}

// The names of the transactions' operations in errors.
const (
	txnName       = "transaction"
	txnStatusName = "transaction-status"
)

// Txn applies all writes of the items if all of their conditions hold, and otherwise none. Without
// writes, it reads all keys at one moment. It is strictly serializable with other transactions and
// linearizable operations. A condition that does not hold is not an error: check TxnResult.Applied.
//
// A transaction has 1 to distrib.MaxTxnKeys distinct keys, and writes at most distrib.MaxTxnBytes.
// If the keys already hold more than that, the error matches ErrTooLarge. Until the cluster has
// been upgraded to a version with transactions, it matches ErrUpgradeRequired.
//
// If the error has the outcome Unknown, the transaction may have been applied. Retry it with the
// error's OpID and Since and with Retried set, or call TxnStatus.
func (c *Client) Txn(ctx context.Context, items []TxnItem, o TxnOptions) (*TxnResult, error) {
	messages, err := c.txnItemsToProto(items)
	if err = errors.Join(err, checkRetry(o.Retried, o.OpID, o.Since)); err != nil {
		return nil, invalidTxn(txnName, items, err)
	}
	return reissueIfAborted(ctx, c, o.OpID != distrib.OpID{}, func(ctx context.Context) (*TxnResult, error) {
		op := c.newOperation(txnName, items[0].Key)
		defer op.free()
		op.txnWrites = writtenKeys(items)
		op.linearizable, op.readOnly = true, len(op.txnWrites) == 0
		var id []byte
		if !op.readOnly {
			id = op.initLinearizable(o.OpID, o.Retried, o.Since)
		}
		op.newRequest = func(retried bool) *api.SessionRequest {
			return &api.SessionRequest{AcceptChunks: true, Op: &api.SessionRequest_Txn{Txn: &api.TxnRequest{
				Namespace: c.opts.Namespace, Items: messages, OpId: id, Since: uint64(op.since), Retried: retried && !op.readOnly,
				KeepKeys: o.keepKeys, Turn: o.turn,
			}}}
		}
		response, err := op.run(ctx)
		if err != nil {
			return nil, txnError(err, items)
		}
		return c.txnResultFromProto(items, response.GetTxn(), op.id), nil
	})
}

// TxnStatus is like OpStatus, for a transaction. Pass it the Items, OpID and Since of the
// transaction's Error. It uses only the keys that the items write, which must be exactly those of
// the transaction. With other keys, it can report Aborted for a transaction that was applied.
func (c *Client) TxnStatus(ctx context.Context, items []TxnItem, id distrib.OpID, since distrib.Timestamp) (OpStatus, error) {
	keys := writtenKeys(items)
	request := &api.TxnRequest{Namespace: c.opts.Namespace, OpId: id[:], Since: uint64(since)}
	for _, key := range keys {
		request.Items = append(request.Items, &api.TxnItem{Key: bytes.Clone(key), Write: &api.TxnItem_Value{}})
	}
	err := errors.Join(c.checkTxnKeys(items), checkStatusQuery(id, since))
	if err == nil && len(keys) == 0 {
		err = errors.New("no item writes its key; pass the items of the transaction")
	}
	if err != nil {
		return HistoryExpired, invalidTxn(txnStatusName, items, err)
	}
	status, err := c.queryStatus(ctx, txnStatusName, keys, func(bool) *api.SessionRequest {
		return &api.SessionRequest{Op: &api.SessionRequest_TxnStatus{TxnStatus: request}}
	})
	return status, txnError(err, items)
}

// invalidTxn is like invalid, but its message names no key.
func invalidTxn(op string, items []TxnItem, err error) *Error {
	e := invalid(op, nil, err)
	e.Message = op + ": " + err.Error()
	if len(items) > 0 {
		e.Key = items[0].Key
	}
	return e
}

func writtenKeys(items []TxnItem) (keys [][]byte) {
	for _, item := range items {
		if item.writes() {
			keys = append(keys, item.Key)
		}
	}
	return keys
}

// unknownOpMessage is how a node of version 0.3.0 describes a request that it does not know.
const unknownOpMessage = "is not supported by this server version"

// txnError completes the error of a transaction or of a query for its status. err may be nil.
func txnError(err error, items []TxnItem) error {
	switch e, ok := errors.AsType[*Error](err); {
	case !ok:
	case e.Outcome == Unknown:
		e.Items = slices.Clone(items)
	case e.Reason == api.ReasonInvalidArgument && strings.Contains(e.Message, unknownOpMessage):
		e.Reason, e.Suggestion = api.ReasonUpgradeRequired, "upgrade all nodes, and run kvctl cluster finalize-upgrade"
		e.Message = fmt.Sprintf("%s: a node's version has no transactions; outcome %s", e.Op, e.Outcome)
	}
	return err
}

// checkTxnKeys validates the keys of a transaction.
func (c *Client) checkTxnKeys(items []TxnItem) error {
	if len(items) == 0 || len(items) > distrib.MaxTxnKeys {
		return fmt.Errorf("%d keys, want 1 to %d", len(items), distrib.MaxTxnKeys)
	}
	seen := make(map[string]bool, len(items))
	for i, item := range items {
		if err := c.namespace.Load().CheckKey(item.Key); err != nil {
			return fmt.Errorf("item %d: %w", i, err)
		}
		if seen[string(item.Key)] {
			return fmt.Errorf("item %d: key %.80q occurs twice; put its condition and its write in one item", i, item.Key)
		}
		seen[string(item.Key)] = true
	}
	return nil
}

// maxTxnItemBytes limits the encoded items of a transaction, and leaves room for the rest of the
// request. A node ends the session if a message exceeds api.MaxRequestBytes.
const maxTxnItemBytes = api.MaxRequestBytes - 8<<10

// txnItemsToProto validates and copies the items of a transaction.
func (c *Client) txnItemsToProto(items []TxnItem) ([]*api.TxnItem, error) {
	if err := c.checkTxnKeys(items); err != nil {
		return nil, err
	}
	messages := make([]*api.TxnItem, len(items))
	written, encoded := 0, 0
	for i, item := range items {
		if err := item.check(); err != nil {
			return nil, fmt.Errorf("item %d: %w", i, err)
		}
		messages[i] = item.toProto()
		written += len(item.Value)
		encoded += messages[i].SizeVT()
	}
	if written > distrib.MaxTxnBytes {
		return nil, fmt.Errorf("the values total %d bytes, the limit is %d", written, distrib.MaxTxnBytes)
	}
	if encoded > maxTxnItemBytes {
		return nil, fmt.Errorf("the items total %d bytes, the limit is %d; expect contexts instead of values", encoded, maxTxnItemBytes)
	}
	return messages, nil
}

func (i TxnItem) check() error {
	switch {
	case i.Value != nil && i.Delete:
		return errors.New("both Value and Delete are set; set at most one")
	case i.Value == nil && (i.TTL != 0 || !i.Expires.IsZero() || i.Type != 0):
		return errors.New("TTL, Expires and Type need a Value")
	case i.If != nil && i.If.WrittenBy != distrib.OpID{}:
		return errors.New("a transaction cannot expect WrittenBy; expect a Context instead")
	}
	return errors.Join(distrib.CheckValue(i.Value), checkExpiry(i.TTL, i.Expires))
}

func (i TxnItem) toProto() *api.TxnItem {
	m := &api.TxnItem{Key: bytes.Clone(i.Key), TtlMs: ceilMillis(i.TTL), ExpiresMs: expiryMillis(i.Expires), Type: api.ValueType(i.Type)}
	if i.Delete {
		m.Write = &api.TxnItem_Delete{Delete: true}
	} else if i.Value != nil {
		m.Write = &api.TxnItem_Value{Value: bytes.Clone(i.Value)}
	}
	switch e := i.If; {
	case e == nil:
	case e.Value != nil:
		m.Expect, m.ExpectType = &api.TxnItem_ExpectValue{ExpectValue: bytes.Clone(e.Value)}, api.ValueType(e.Type)
	case e.Absent:
		m.Expect = &api.TxnItem_ExpectAbsent{ExpectAbsent: true}
	case e.Exists:
		m.Expect = &api.TxnItem_ExpectExists{ExpectExists: true}
	default:
		m.Expect = &api.TxnItem_ExpectContext{ExpectContext: bytes.Clone(e.Context)}
	}
	return m
}

// txnResultFromProto converts m, which must have one result for each item.
func (c *Client) txnResultFromProto(items []TxnItem, m *api.TxnResponse, id distrib.OpID) *TxnResult {
	r := &TxnResult{Applied: m.GetApplied(), Items: make([]TxnItemResult, len(items)), OpID: id, turn: m.GetTurn()}
	for i, result := range m.GetResults() {
		r.Items[i] = TxnItemResult{Mismatch: result.GetMismatch(), Version: result.GetVersion()}
		if !r.Applied || id == (distrib.OpID{}) {
			r.Items[i].Current = c.itemFromProto(items[i].Key, result.GetCurrent())
			c.clock.observeSiblings(r.Items[i].Current.Siblings)
		}
	}
	return r
}
