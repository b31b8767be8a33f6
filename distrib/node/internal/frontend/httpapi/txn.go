package httpapi

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// txnItem is one key of a transaction, with at most one condition and at most one write.
type txnItem struct {
	jsonKey
	jsonValue
	TTL    *string `json:"ttl"`
	Delete bool    `json:"delete"`

	IfValue       *string `json:"if_value"`
	IfValueBase64 []byte  `json:"if_value_base64"`
	IfContext     *string `json:"if_context"`
	IfExists      *bool   `json:"if_exists"`
}

func (item txnItem) toProto() (m *api.TxnItem, err error) {
	m = &api.TxnItem{}
	if m.Key, err = decodeBytes("key", item.Key, item.KeyBase64); err != nil {
		return nil, err
	}
	switch hasValue := item.Value != nil || item.ValueBase64 != nil; {
	case hasValue && item.Delete:
		return nil, errors.New("want either a value or delete")
	case item.TTL != nil && !hasValue:
		return nil, errors.New("ttl needs a value")
	case item.Delete:
		m.Write = &api.TxnItem_Delete{Delete: true}
	case hasValue:
		value, err := decodeBytes("value", item.Value, item.ValueBase64)
		if err != nil {
			return nil, err
		}
		m.Write = &api.TxnItem_Value{Value: value}
	}
	if err := parseField("ttl", item.TTL, parseTTL, &m.TtlMs); err != nil {
		return nil, err
	}
	return m, item.setCondition(m)
}

func (item txnItem) setCondition(m *api.TxnItem) (err error) {
	ifValue, ifContext, ifExists := item.IfValue != nil || item.IfValueBase64 != nil, item.IfContext != nil, item.IfExists != nil
	switch {
	case (ifValue && ifContext) || (ifExists && (ifValue || ifContext)):
		return errors.New("want at most one of if_value, if_context and if_exists")
	case ifValue:
		e := &api.TxnItem_ExpectValue{}
		m.Expect = e
		e.ExpectValue, err = decodeBytes("if_value", item.IfValue, item.IfValueBase64)
	case ifContext:
		e := &api.TxnItem_ExpectContext{}
		m.Expect = e
		err = parseField("if_context", item.IfContext, parseContext, &e.ExpectContext)
	case ifExists && *item.IfExists:
		m.Expect = &api.TxnItem_ExpectExists{ExpectExists: true}
	case ifExists:
		m.Expect = &api.TxnItem_ExpectAbsent{ExpectAbsent: true}
	}
	return err
}

func (x *requestState) readTxn() (*api.TxnRequest, error) {
	items, err := readItems(x, "transaction", distrib.MaxTxnKeys, txnItem.toProto)
	return &api.TxnRequest{Namespace: x.namespace, Items: items, OpId: x.retryID, Since: x.retryID.since(), Retried: x.retryID != nil}, err
}

type txnWrittenFields struct {
	Version uint64 `json:"version,string"`
}

func (x *requestState) txn() error {
	q, err := x.readTxn()
	if err != nil {
		return err
	}
	ctx, cancel := x.operationContext()
	defer cancel()
	r, err := x.KV.Txn(ctx, q)
	if err != nil {
		return x.txnFailure(err)
	}
	status := http.StatusOK
	if !r.Applied {
		status = http.StatusPreconditionFailed
	}
	failures := 0
	for i, result := range r.Results {
		if x.checkTypes(q.Items[i].Key, result.Current) != nil {
			failures++
		}
	}
	x.sendJSON(status, func(w jsonWriter) {
		if !r.Applied {
			w.fields(Refusal(status, api.ReasonMismatch, "a condition of the transaction does not hold: see the results with mismatch"))
			w.raw(",")
		}
		w.raw(fmt.Sprintf(`"failures":%d,`, failures))
		w.objects("results", len(r.Results), func(i int) { x.writeTxnResult(w, q.Items[i].Key, r.Results[i]) })
	})
	return nil
}

// txnFailure is like writeFailure, for several keys.
func (x *requestState) txnFailure(err error) error {
	return suggestRetry(errorOf(err), "read the keys in one transaction", "Idempotency-Key", x.retryID != nil)
}

func (x *requestState) writeTxnResult(w jsonWriter, key []byte, r *api.TxnResult) {
	w.bytes("key", key)
	w.raw(",")
	if r.Mismatch {
		w.raw(`"mismatch":true,`)
	}
	if r.Current == nil {
		w.fields(txnWrittenFields{r.Version})
	} else if err := x.checkTypes(key, r.Current); err != nil {
		w.fields(failedFields{errorOf(err)})
	} else {
		w.contents(r.Current, x.decodes)
	}
}

type txnStatusFields struct {
	Status  string `json:"status"`
	Message string `json:"message,omitzero"`
}

func (x *requestState) txnStatus() error {
	if x.retryID == nil {
		return Invalid("the header Idempotency-Key is missing: send that of the transaction")
	}
	q, err := x.readTxn()
	if err != nil {
		return err
	}
	ctx, cancel := x.operationContext()
	defer cancel()
	r, err := x.KV.TxnStatus(ctx, q)
	if err != nil {
		return err
	}
	fields := txnStatusFields{Status: r.Status.String()}
	if r.Status == api.OpStatusResponse_ABORTED {
		fields.Message = "this status holds only if the request writes the same keys as the transaction, in the same namespace"
	}
	x.sendJSON(http.StatusOK, func(w jsonWriter) { w.fields(fields) })
	return nil
}
