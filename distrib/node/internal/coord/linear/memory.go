package linear

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// A result carries the key's record, however small the operation is. Every node that an operation
// passes through therefore counts the record in its admission control before it receives it:
//
//  1. A node counts the size of its own replica's record.
//  2. If that record is small or absent, the node forwards the operation without AllowLargeRecord.
//     A peer with a large record then does not execute the operation, and reports only the size.
//  3. The node counts that size, and forwards the operation again.
//
// An overwrite does not return the old record. It counts the record too, as backpressure for the
// owners, whose messages carry it.

// smallRecordBytes is the size of the largest record that is sent without AllowLargeRecord.
const smallRecordBytes = 64 << 10

// admit performs step 1. It returns a *core.WithheldError for step 2. The caller must call
// release, even after an error.
func (o *linearizableOp) admit() (err error) {
	if o.from == fromQuorum {
		return nil
	}
	if o.op.If == register.IfWritten && o.op.Attempt == 0 {
		o.allowance = o.c.allowance.Take(hotkey.IDOf("", o.key), o.bytes)
	}
	if o.from == fromPeer && !o.allowance.Held() { // package service has asked the shedder for a client
		if o.permit, err = o.c.Shedder.Admit(o.c.Clock.Now(), o.key, o.op.Continuation); err != nil {
			return err
		}
	}
	if o.c.opts.StoredBytes != nil {
		o.recordBytes = o.c.opts.StoredBytes(o.key)
	}
	if o.from == fromPeer && withholds(&o.op, o.recordBytes) {
		return &core.WithheldError{Bytes: o.recordBytes}
	}
	copies := 1
	if o.isWrite() || o.op.Txn != nil {
		copies = 2 // both phases of a round carry the record
	}
	o.bytes += o.capped(copies * o.recordBytes)
	o.slot, err = o.c.Admit(o.key, o.bytes, o.isSpared(o.bytes))
	return o.withRecordSize(err)
}

// isSpared reports whether the operation may add bytes regardless of the in-flight limits. No
// sender has reserved memory for a large stored record, so it must fit. Each peer bounds only its
// own continuations, so together they may use about twice the limit on bytes.
//
// Operations that wait for a held key keep their memory. A Resolve, a Release or an operation on a
// slot is therefore exempt from the rule for large records, or the waiters could block it. An
// Intend on a large record is spared only while most of the memory is free.
func (o *linearizableOp) isSpared(bytes int) bool {
	if !o.allowance.Held() && !o.op.Continuation {
		return false
	}
	_, used := o.c.Admitted()
	if o.recordBytes > smallRecordBytes && !o.op.EndsIntent() && !core.IsSlot(o.key) {
		if o.op.Kind == register.Intend {
			return used+int64(bytes) <= o.c.MaxBytes/4
		}
		return used+int64(bytes) <= o.c.MaxBytes
	}
	return o.allowance.Held() || o.from != fromPeer || used < 2*o.c.MaxBytes
}

// withholds reports whether the node that has forwarded op must first reserve memory for a record
// of the given size.
func withholds(op *register.Operation, recordBytes int) bool {
	return recordBytes > smallRecordBytes && !op.AllowLargeRecord && !op.OmitValues
}

// mayRepeat reports whether op can run again after a result with the given verdict was discarded.
// The rejection of a retry is final.
func mayRepeat(op *register.Operation, v register.Verdict) bool {
	rejected := v == register.Mismatch || v == register.HasSiblings || v == register.Uncommitted
	return op.Kind != register.Put || (rejected && !op.Retried)
}

// admitWithheld counts the record in step 3. The caller must hold o.mu.
func (o *linearizableOp) admitWithheld(recordBytes uint64) (err error) {
	o.recordBytes = int(min(recordBytes, register.MaxBytes))
	extra := o.capped(o.recordBytes)
	if extra == 0 {
		return nil
	}
	if o.extraSlot, err = o.c.Admit(o.key, extra, o.isSpared(extra)); err != nil {
		return o.withRecordSize(err)
	}
	o.extraBytes = extra
	return nil
}

// capped limits a size that is counted in addition to o.bytes. An operation on a huge record can
// then still be admitted, and two such operations leave room for others.
func (o *linearizableOp) capped(bytes int) int {
	return max(0, min(bytes, int(o.c.MaxBytes/5*2)-o.bytes))
}

// withRecordSize adds a *core.WithheldError to an overload error if the record is large, so that
// the caller can wait for that much memory and retry. It excludes a peer's operation, whose reply
// would then report the outcome Failed even if the outcome is unknown.
func (o *linearizableOp) withRecordSize(err error) error {
	if o.from == fromPeer || o.recordBytes <= smallRecordBytes || !errors.Is(err, core.ErrOverloaded) {
		return err
	}
	return fmt.Errorf("%w: %w", &core.WithheldError{Bytes: o.recordBytes}, err)
}

// release undoes admit and admitWithheld.
func (o *linearizableOp) release(result admission.Result) {
	o.slot.Release()
	o.extraSlot.Release()
	o.allowance.Release()
	o.permit.Release(o.c.Clock.Now(), result)
}
