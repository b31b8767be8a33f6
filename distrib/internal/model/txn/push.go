package txn

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/base/decode"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// CommitRecord lists the steps that apply the writes of an attempt. A slot stores it as
//
//	(length ‖ key ‖ length ‖ operation)..
//
// The lengths are uvarints, and register.AppendOperation encodes the operations.
type CommitRecord []Step

func (c CommitRecord) encode() []byte {
	const overhead = 192 // typical for one step
	size := 0
	for i := range c {
		size += overhead + len(c[i].Key) + len(c[i].Op.Value.Data)
	}
	b := make([]byte, 0, size)
	var op []byte
	for i := range c {
		op = register.AppendOperation(op[:0], &c[i].Op)
		b = append(binary.AppendUvarint(b, uint64(len(c[i].Key))), c[i].Key...)
		b = append(binary.AppendUvarint(b, uint64(len(op))), op...)
	}
	return b
}

// decodeCommitRecord decodes the value of a slot. The result aliases b.
func decodeCommitRecord(b []byte) (record CommitRecord, err error) {
	for d := (decode.Reader{Rest: b}); len(d.Rest) > 0; {
		key := d.Take(d.Count(1))
		op, err := register.DecodeOperation(d.Take(d.Count(1)))
		if err == nil && op.Kind != register.Resolve {
			err = fmt.Errorf("its kind is %d, not Resolve", op.Kind)
		}
		if err != nil {
			return nil, fmt.Errorf("decode write %d of a commit record: %w", len(record)+1, err)
		}
		record = append(record, Step{key, op})
	}
	return record, nil
}

// advance returns the step that empties a slot if it still has the given version.
func advance(slot []byte, version uint64) Step {
	op := register.Operation{Kind: register.Put, If: register.IfVersion, Version: version, NoEventualWrites: true}
	op.Value.Deleted = true
	return Step{slot, op}
}

// Abort aborts the attempt of an intent, unless it has committed. It returns the commit record,
// or nil if the attempt has no write left to resolve. The result stays valid for End.
func Abort(r Registers, intent *register.Intent) (CommitRecord, error) {
	step := advance(core.SlotKey(intent.Attempt), intent.SlotVersion)
	if mutants.Enabled(mutants.AbortLeavesSlot) {
		step.Op = register.Operation{Kind: register.Get}
	}
	reply := r(step)[0]
	if reply.Err != nil {
		return nil, reply.Err
	}
	for _, s := range reply.Record {
		if s.Op == intent.Attempt {
			return decodeCommitRecord(s.Value.Data)
		}
	}
	return nil, nil
}

// End returns the step that ends the intent of an attempt on a key. c is the result of Abort.
func (c CommitRecord) End(attempt distrib.OpID, key []byte) Step {
	for _, step := range c {
		if bytes.Equal(step.Key, key) {
			return step
		}
	}
	return Step{key, release(attempt)}
}

// Retire resolves the writes of the commit record in a slot, and then deletes the record. isDropped
// reports whether a key's namespace has been dropped.
//
// The deletion aborts any later attempt in the slot. Retire therefore passes the record's Attempt
// and Coordinator to isInUse, and fails with ErrConflict if that returns true.
func Retire(r Registers, slot []byte, isDropped func(key []byte) bool, isInUse func(*register.Intent) bool) error {
	read := r(Step{slot, register.Operation{Kind: register.Get}})[0]
	if _, live := core.AsOf(read.Record, 0); read.Err != nil || live == 0 {
		return read.Err
	}
	for _, s := range read.Record {
		record, err := decodeCommitRecord(s.Value.Data)
		switch {
		case err != nil || len(record) == 0:
		case isInUse(&record[0].Op.Txn.Intent):
			err = ErrConflict
		case !isDropped(record[0].Key) && !mutants.Enabled(mutants.RetireUnfinishedSlot):
			err = firstError(r(record...))
		}
		if err != nil {
			return err
		}
	}
	step := advance(slot, read.Version)
	step.Op.OmitValues = true
	return r(step)[0].Err
}
