package register

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// wireVersion is the version of the messages between nodes. Ballots, values and records are encoded
// as described at AppendState. A byte string is a length followed by the bytes.
//
//	request   = version:1 ‖ kind:1 ‖ flags:1 ‖ ballot ‖ next ‖ have ‖ decided ‖ [value] ‖
//	            [attemptID:16]
//	reply     = version:1 ‖ kind:1 ‖ flags:1 ‖ ballot ‖ promised ‖ accepted ‖ fence ‖ data ‖ [value]
//	operation = version:1 ‖ kind:1 ‖ if:1 ‖ flags:1 ‖ id:16 ‖ since:8 ‖ time:8 ‖ expires:8 ‖
//	            checksum:4 ‖ [keyVersion] ‖ [txnID:16 ‖ intent] ‖ attempt ‖ context ‖ expect ‖
//	            data ‖ [expectType:1 ‖ type:1]
//	result    = version:1 ‖ outcome:1 ‖ verdict:1 ‖ op:16 ‖ keyVersion ‖ record
//	decisions = version:1 ‖ count ‖ (key ‖ ballot ‖ data)..
//	lagging   = version:1 ‖ count ‖ index..
//
// Only a Ping may have an attemptID, which is not zero. Request.Attempt describes its reply.
// A request has a value only if it is an Accept. A reply has one only if it is OK, the register
// holds a value, and Omitted is not set. data is a byte string that is empty, or holds an encoded
// record in a reply and an encoded value in a decision. An operation has types only if one of them
// is a collection. It has keyVersion only if it uses one, and txnID only if it is a step of a
// transaction. The highest bit of its kind stands for OmitValues.
const wireVersion = 4

// headerBytes is the buffer space to reserve for the fields of a message or state other than the
// value.
const headerBytes = 96

const (
	flagDigest       = 1 << iota // request
	flagOK                       // reply
	flagOmitted                  // reply
	flagValue                    // reply
	flagDeleted                  // operation
	flagRetried                  // operation
	flagCopied                   // reply
	flagContinuation             // operation

	flagReplaces      = flagOK      // request
	flagUncommitted   = flagDigest  // operation
	flagLastWriteWins = flagOK      // operation
	flagRelayed       = flagOmitted // operation
	flagNoEventual    = flagValue   // operation
	flagLargeRecord   = flagCopied  // operation
	flagLearned       = flagDeleted // reply
	flagOmitData      = flagRetried // request and reply
	flagIgnoreIntent  = flagRetried // Get, in which release 0.3.0 ignores it
	flagIntends       = flagOmitted // request
	flagUseReserve    = flagValue   // request

	kindOmitValues = 0x80
)

func appendBytes(dst, b []byte) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(b))), b...)
}

// flagIf returns bit if set is true, and 0 otherwise.
func flagIf(set bool, bit byte) byte {
	if set {
		return bit
	}
	return 0
}

// AppendRequest appends the encoding of r to dst and returns it.
func AppendRequest(dst []byte, r *Request) []byte {
	size := headerBytes
	if r.Kind == Accept {
		size += r.Value.encodedSizeHint()
	}
	dst = append(slices.Grow(dst, size), wireVersion, byte(r.Kind),
		flagIf(r.Digest, flagDigest)|flagIf(r.Replaces, flagReplaces)|flagIf(r.OmitData, flagOmitData)|
			flagIf(r.Intends, flagIntends)|flagIf(r.UseReserve, flagUseReserve))
	for _, b := range [...]Ballot{r.Ballot, r.Next, r.Have, r.Decided} {
		dst = appendBallot(dst, b)
	}
	if r.Kind == Accept {
		dst = appendValue(dst, &r.Value)
	}
	if r.Kind == Ping && r.Attempt != (distrib.OpID{}) {
		dst = append(dst, r.Attempt[:]...)
	}
	return dst
}

// IsAccept reports whether the output of AppendRequest is an Accept, without decoding it.
func IsAccept(b []byte) bool { return len(b) > 1 && RequestKind(b[1]) == Accept }

// DecodeRequest decodes the output of AppendRequest, which must fill b. The result aliases b.
func DecodeRequest(b []byte) (r Request, err error) {
	d := newDecoder(b)
	d.version()
	r.Kind = RequestKind(d.upTo(byte(Ping), "kind"))
	flags := d.flags(flagDigest | flagReplaces | flagOmitData | flagIntends | flagUseReserve)
	r.Intends = flags&flagIntends != 0
	r.UseReserve = flags&flagUseReserve != 0
	r.OmitData = flags&flagOmitData != 0
	r.Digest = flags&flagDigest != 0
	r.Replaces = flags&flagReplaces != 0
	r.Ballot, r.Next, r.Have, r.Decided = d.ballot(), d.ballot(), d.ballot(), d.ballot()
	if r.Kind == Accept {
		r.Value = d.value()
	}
	if r.Kind == Ping && len(d.Rest) > 0 {
		r.Attempt = d.op()
		if r.Attempt == (distrib.OpID{}) {
			d.Fail("a ping has a zero attempt ID")
		}
	}
	if err := d.end(); err != nil {
		return Request{}, err
	}
	return r, nil
}

// AppendReply appends the encoding of r to dst and returns it.
func AppendReply(dst []byte, r *Reply) []byte {
	has := !r.Omitted && !r.Accepted.Zero() && r.OK
	size := headerBytes
	if has {
		size += r.Value.encodedSizeHint()
	}
	dst = append(slices.Grow(dst, size), wireVersion, byte(r.Kind),
		flagIf(r.OK, flagOK)|flagIf(r.Omitted, flagOmitted)|flagIf(has, flagValue)|flagIf(r.Copied, flagCopied)|
			flagIf(r.Learned, flagLearned)|flagIf(r.DataOmitted, flagOmitData))
	for _, b := range [...]Ballot{r.Ballot, r.Promised, r.Accepted} {
		dst = appendBallot(dst, b)
	}
	dst = binary.AppendUvarint(dst, r.Fence)
	if len(r.Data) == 0 {
		dst = append(dst, 0)
	} else {
		dst = appendBytes(dst, core.AppendRecord(nil, r.Data))
	}
	if has {
		dst = appendValue(dst, &r.Value)
	}
	return dst
}

// DecodeReply decodes the output of AppendReply, which must fill b. The result aliases b.
func DecodeReply(b []byte) (r Reply, err error) {
	d := newDecoder(b)
	d.version()
	r.Kind = RequestKind(d.upTo(byte(Query), "kind"))
	flags := d.flags(flagOK | flagOmitted | flagValue | flagCopied | flagLearned | flagOmitData)
	r.DataOmitted = flags&flagOmitData != 0
	r.OK = flags&flagOK != 0
	r.Omitted = flags&flagOmitted != 0
	r.Copied = flags&flagCopied != 0
	r.Learned = flags&flagLearned != 0
	r.Ballot, r.Promised, r.Accepted, r.Fence = d.ballot(), d.ballot(), d.ballot(), d.Uvarint()
	if data := d.bytes(); len(data) > 0 {
		r.Data = d.record(data)
	}
	if flags&flagValue != 0 {
		r.Value = d.value()
	}
	if err := d.end(); err != nil {
		return Reply{}, err
	}
	return r, nil
}

// AppendOperation appends the encoding of o to dst and returns it.
func AppendOperation(dst []byte, o *Operation) []byte {
	flags := flagIf(o.Value.Deleted, flagDeleted) | flagIf(o.Retried, flagRetried) | flagIf(o.AllowUncommitted, flagUncommitted) |
		flagIf(o.LastWriteWins, flagLastWriteWins) | flagIf(o.Relayed, flagRelayed) | flagIf(o.NoEventualWrites, flagNoEventual) |
		flagIf(o.AllowLargeRecord, flagLargeRecord) | flagIf(o.Continuation, flagContinuation) | flagIf(o.IgnoreIntent, flagIgnoreIntent)
	dst = slices.Grow(dst, headerBytes+len(o.Expect)+len(o.Value.Data))
	dst = append(dst, wireVersion, byte(o.Kind)|flagIf(o.OmitValues, kindOmitValues), byte(o.If), flags)
	dst = append(dst, o.ID[:]...)
	dst = binary.BigEndian.AppendUint64(dst, uint64(o.Since))
	dst = binary.BigEndian.AppendUint64(dst, uint64(o.Value.Time))
	dst = binary.BigEndian.AppendUint64(dst, uint64(o.Value.Expires))
	dst = binary.BigEndian.AppendUint32(dst, o.Checksum)
	if o.usesVersion() {
		dst = binary.AppendUvarint(dst, o.Version)
	}
	if o.Kind >= Intend {
		dst = appendIntent(append(dst, o.Txn.ID[:]...), &o.Txn.Intent)
	}
	dst = o.Context.Append(binary.AppendUvarint(dst, uint64(o.Attempt)))
	dst = appendBytes(appendBytes(dst, o.Expect), o.Value.Data)
	if o.HasCollection() {
		dst = append(dst, byte(o.ExpectType), byte(o.Value.Type))
	}
	return dst
}

func (o *Operation) usesVersion() bool { return o.If == IfVersion || o.Kind == Resolve }

// DecodeOperation decodes the output of AppendOperation, which must fill b. The result aliases b.
func DecodeOperation(b []byte) (o Operation, err error) {
	d := newDecoder(b)
	d.version()
	kind := d.Byte()
	o.Kind, o.OmitValues = Kind(kind&^kindOmitValues), kind&kindOmitValues != 0
	if o.Kind > Release {
		d.Fail(fmt.Sprintf("unknown kind %d", kind))
	}
	o.If = Condition(d.upTo(byte(IfVersion), "condition"))
	flags := d.flags(flagDeleted | flagRetried | flagUncommitted | flagLastWriteWins | flagRelayed | flagNoEventual | flagLargeRecord | flagContinuation)
	o.Continuation = flags&flagContinuation != 0
	o.LastWriteWins, o.NoEventualWrites, o.AllowLargeRecord = flags&flagLastWriteWins != 0, flags&flagNoEventual != 0, flags&flagLargeRecord != 0
	o.Value.Deleted, o.Retried, o.AllowUncommitted = flags&flagDeleted != 0, flags&flagRetried != 0, flags&flagUncommitted != 0
	o.ID, o.Since = d.op(), d.time()
	o.Value.Time, o.Value.Expires = d.time(), int64(d.Uint64())
	o.Checksum = d.checksum()
	if o.Kind == Get {
		o.IgnoreIntent, o.Retried = flags&flagIgnoreIntent != 0, false
	}
	if o.usesVersion() {
		o.Version = d.Uvarint()
	}
	if o.Kind >= Intend {
		o.Txn = &TxnStep{ID: d.op(), Intent: d.intent()}
	}
	attempt := d.Uvarint()
	o.Attempt, o.Relayed = uint32(attempt), flags&flagRelayed != 0
	if uint64(o.Attempt) != attempt {
		d.Fail(fmt.Sprintf("attempt number %d is too large", attempt))
	}
	if d.Err == nil {
		var rest []byte
		if o.Context, rest, err = vclock.Decode(d.Rest); err != nil {
			d.Fail(err.Error())
		}
		d.Rest = rest
	}
	o.Expect, o.Value.Data = d.bytes(), d.bytes()
	if len(d.Rest) == 2 {
		o.ExpectType = distrib.Type(d.upTo(byte(distrib.TypeList), "expected type"))
		o.Value.Type = distrib.Type(d.upTo(byte(distrib.TypeList), "type"))
		if !o.HasCollection() {
			d.Fail("operation has types but no collection")
		}
	}
	if o.Value.Deleted && (len(o.Value.Data) > 0 || o.Value.Type != distrib.TypeString) {
		d.Fail("delete operation has a non-empty value")
	}
	if o.Value.Deleted {
		o.Value.Data = nil
	}
	if err := d.end(); err != nil {
		return Operation{}, err
	}
	return o, nil
}

// AppendResult appends the encoding of r to dst and returns it.
func AppendResult(dst []byte, r *Result) []byte {
	dst = append(append(dst, wireVersion, byte(r.Outcome), byte(r.Verdict)), r.Op[:]...)
	dst = binary.AppendUvarint(dst, r.Version)
	if r.Verdict == Withheld {
		dst = binary.AppendUvarint(dst, r.WithheldBytes)
	}
	return core.AppendRecord(dst, r.Record)
}

// DecodeResult decodes the output of AppendResult, which must fill b. The result aliases b.
func DecodeResult(b []byte) (r Result, err error) {
	d := newDecoder(b)
	d.version()
	r.Outcome, r.Verdict = Outcome(d.upTo(byte(Unknown), "outcome")), Verdict(d.upTo(byte(Withheld), "verdict"))
	r.Op, r.Version = d.op(), d.Uvarint()
	if r.Verdict == Withheld {
		r.WithheldBytes = d.Uvarint()
	}
	if r.Outcome == 0 {
		d.Fail("result has no outcome")
	}
	if d.Err == nil {
		r.Record = d.record(d.Rest)
		d.Rest = nil
	}
	if err := d.end(); err != nil {
		return Result{}, err
	}
	return r, nil
}

func (d *decoder) version() {
	if v := d.Byte(); d.Err == nil && v != wireVersion {
		d.Fail(fmt.Sprintf("unsupported message version %d: this release supports version %d", v, wireVersion))
	}
}

// upTo reads one byte and fails if it exceeds limit. field names the byte in the error.
func (d *decoder) upTo(limit byte, field string) byte {
	b := d.Byte()
	if b > limit {
		d.Fail(fmt.Sprintf("unknown %s %d", field, b))
	}
	return b
}

func (d *decoder) flags(known byte) byte {
	b := d.Byte()
	if b&^known != 0 {
		d.Fail(fmt.Sprintf("unknown flag bits %#x", b&^known))
	}
	return b
}

func (d *decoder) bytes() []byte { return d.Take(d.Count(1)) }

func (d *decoder) op() (id distrib.OpID) {
	copy(id[:], d.Take(len(id)))
	return id
}

func (d *decoder) record(b []byte) core.Record {
	if d.Err != nil {
		return nil
	}
	r, err := core.DecodeRecord(b)
	if err != nil {
		d.Fail(err.Error())
	}
	return r
}

// end returns the first decoding error, or an error if any input remains.
func (d *decoder) end() error {
	if d.Err == nil && len(d.Rest) > 0 {
		d.Fail(fmt.Sprintf("%d trailing bytes after the message", len(d.Rest)))
	}
	return d.wrapErr()
}
