package rpcutil

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cambiumdb/cambium/distrib/api"
)

// Field numbers from kv.proto.
const (
	fieldBatch    protowire.Number = 8 // SessionRequest.batch
	fieldRequests protowire.Number = 1 // SessionBatch.requests

	fieldTxn       protowire.Number = 11 // SessionRequest.txn
	fieldTxnStatus protowire.Number = 12 // SessionRequest.txn_status
	fieldItems     protowire.Number = 2  // TxnRequest.items
)

// maxTxnItems is one more than distrib.MaxTxnKeys, so that the service still sees the excess.
const maxTxnItems = 257

// isOp reports whether a field of api.SessionRequest belongs to its oneof.
func isOp(number protowire.Number) bool {
	return (*api.SessionRequest)(nil).ProtoReflect().Descriptor().Oneofs().Get(0).Fields().ByNumber(number) != nil
}

// EachRequest calls visit with each encoded request in message, which is an encoded
// api.SessionRequest. If message is a batch, these are the requests of the batch. Otherwise visit
// is called once, with message itself. EachRequest stops at the first error and returns it. The
// bytes passed to visit may alias message.
//
// A decoded request can be a hundred times larger than its encoding. Decoding one request at a time
// lets the server apply its limits before it has allocated memory for the whole batch. EachRequest
// therefore empties any batch in the requests that it passes to visit, and cuts off a transaction
// after the first item that exceeds its limit.
func EachRequest(message []byte, visit func(request []byte) error) error {
	batches, err := finalBatches(message)
	if err != nil {
		return err
	}
	if len(batches) == 0 {
		return visitShallow(message, visit)
	}
	return eachMessage(batches, fieldBatch, func(batch []byte) error {
		return eachMessage(batch, fieldRequests, func(request []byte) error { return visitShallow(request, visit) })
	})
}

// finalBatches returns the suffix of a request whose ops are all batches, or nil if the last op is
// not a batch. Protobuf allows several ops: the last one wins, and repeated ones are merged.
func finalBatches(request []byte) (suffix []byte, _ error) {
	rest := request
	for f, err := range fields(request) {
		switch {
		case err != nil:
			return nil, err
		case f.number == fieldBatch && suffix == nil:
			suffix = rest
		case f.number != fieldBatch && suffix != nil && isOp(f.number):
			suffix = nil
		}
		rest = rest[len(f.raw):]
	}
	return suffix, nil
}

// eachMessage calls visit with each occurrence of a field that holds a message.
func eachMessage(b []byte, number protowire.Number, visit func([]byte) error) error {
	for f, err := range fields(b) {
		switch {
		case err != nil || f.number != number:
		case f.body == nil:
			err = errors.New("malformed batch: a batch or a request is not encoded as a message")
		default:
			err = visit(f.body)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// visitShallow calls visit with request, or with a copy whose lists are shortened. The generated
// decoder would allocate all of their elements, and recurse without a limit.
func visitShallow(request []byte, visit func([]byte) error) error {
	var shallow []byte // replaces request[:copied]
	offset, copied, items := 0, 0, 0
	var op protowire.Number
	hasSeveralOps := false
	for f, err := range fields(request) {
		if err != nil {
			return err
		}
		if f.number != op && f.body != nil && isOp(f.number) {
			op, hasSeveralOps = f.number, op != 0
		}
		kept := f.body
		switch f.number {
		case fieldBatch:
			kept = nil
		case fieldTxn, fieldTxnStatus:
			if kept, err = limitItems(f.body, &items); err != nil {
				return err
			}
		}
		if len(kept) < len(f.body) {
			shallow = append(shallow, request[copied:offset]...)
			shallow = protowire.AppendBytes(protowire.AppendTag(shallow, f.number, protowire.BytesType), kept)
			copied = offset + len(f.raw)
		}
		offset += len(f.raw)
	}
	if hasSeveralOps && items > maxTxnItems { // the last op may be truncated, but within the limit
		return fmt.Errorf("malformed request: several ops with over %d items in total", maxTxnItems)
	}
	if copied > 0 {
		request = append(shallow, request[copied:]...)
	}
	return visit(request)
}

// limitItems cuts off an encoded api.TxnRequest after maxTxnItems items. items counts the items of
// all parts of a request, because protobuf merges them.
func limitItems(txn []byte, items *int) ([]byte, error) {
	end := 0
	for f, err := range fields(txn) {
		if err != nil { // the generated decoder may accept the field, and decode all later items
			return nil, err
		}
		if f.number == fieldItems {
			*items++
		}
		if *items > maxTxnItems {
			return txn[:end], nil
		}
		end += len(f.raw)
	}
	return txn, nil
}
