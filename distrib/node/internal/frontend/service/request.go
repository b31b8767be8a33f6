package service

import (
	"crypto/sha256"
	"fmt"
	"math"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

// operationOverhead is added to the size of each message for the in-flight limits.
const operationOverhead = 256

// invalidError is a validation error. Its text names the field, its value and the limit.
type invalidError struct{ text string }

func (e *invalidError) Error() string { return e.text }

func invalid(format string, args ...any) error { return &invalidError{fmt.Sprintf(format, args...)} }

// linearizable reports whether l requests linearizable consistency.
func linearizable(l *api.Level) bool { return l.GetConsistency() == api.Consistency_LINEARIZABLE }

// messageBytes returns the size that a request or response counts against the in-flight limits.
func messageBytes(m sized) int { return operationOverhead + m.SizeVT() }

// sized is an API message that can report its encoded size.
type sized interface{ SizeVT() int }

// quorumOf returns the R or W that l requests. The coordinator checks it against N.
func quorumOf(l *api.Level) (int, error) {
	need := 0
	switch c := l.GetConsistency(); c {
	case api.Consistency_CONSISTENCY_UNSPECIFIED, api.Consistency_QUORUM:
	case api.Consistency_ONE:
		need = 1
	case api.Consistency_ALL:
		need = quorum.All
	case api.Consistency_LINEARIZABLE:
		if n := l.GetNodes(); n != 0 {
			return 0, invalid("level.nodes is %d but must be 0 with LINEARIZABLE, which always uses a majority of the key's owners", n)
		}
	default:
		return 0, invalid("level.consistency is %d, want 0 to %d", c, api.Consistency_LINEARIZABLE)
	}
	if n := l.GetNodes(); n != 0 {
		need = int(n)
	}
	return need, nil
}

func readOptions(q *api.GetRequest) (o quorum.ReadOptions, err error) {
	o.R, err = quorumOf(q.GetLevel())
	o.Strict = q.GetLevel().GetStrict()
	o.Repair = q.GetRepair()
	o.OmitValues = q.GetOmitValues()
	switch stale := q.GetMaxStalenessMs(); {
	case err != nil:
	case o.OmitValues && (o.Repair || q.GetUncommitted() || stale > 0):
		err = invalid("omit_values excludes repair, uncommitted and max_staleness_ms")
	case q.GetUncommitted() && !linearizable(q.GetLevel()):
		err = invalid("uncommitted requires consistency LINEARIZABLE, got %s", q.GetLevel().GetConsistency())
	case stale > 0 && linearizable(q.GetLevel()):
		err = invalid("max_staleness_ms is %d but must be 0 with LINEARIZABLE: use QUORUM, which sees linearizable writes too", stale)
	case stale > 0 && o.Repair:
		err = invalid("max_staleness_ms is %d but must be 0 with repair, which has to contact the replicas", stale)
	}
	return o, err
}

// versionedRequest is the common part of the requests that say which versions a write replaces.
type versionedRequest interface {
	keyRequest
	GetLevel() *api.Level
	GetContext() []byte
}

// identifiedRequest is the common part of the requests that may be linearizable writes.
type identifiedRequest interface {
	GetOpId() []byte
	GetRetried() bool
	GetSince() uint64
}

// writeRequest is the common part of a put and a delete request.
type writeRequest interface {
	versionedRequest
	identifiedRequest
	GetTicket() []byte
}

// reservedValue returns the value that q describes, without its bytes. now and at are as in
// valueOf.
func (s *Server) reservedValue(q *api.ReserveRequest, now time.Time, at distrib.Timestamp) (v distrib.Value, err error) {
	v = distrib.Value{Deleted: q.GetDelete(), Time: at}
	v.Type, err = typeOf(q.GetType())
	switch n := len(q.GetValueSha256()); {
	case err != nil:
		return v, err
	case v.Deleted && v.Type != distrib.TypeString:
		return v, invalid("delete cannot be combined with a type (%s)", v.Type)
	case v.Deleted && (n > 0 || q.GetTtlMs() > 0 || q.GetExpiresMs() != 0):
		return v, invalid("delete cannot be combined with value_sha256, ttl_ms or expires_ms")
	case !v.Deleted && n != sha256.Size:
		return v, invalid("value_sha256 of %d bytes, want %d", n, sha256.Size)
	}
	v.Expires, err = expiryOf(q.GetTtlMs(), q.GetExpiresMs(), now)
	return v, err
}

// swapOperation converts a compare-and-swap request. now and at are as in valueOf.
func (s *Server) swapOperation(q *api.CompareAndSwapRequest, key []byte, now time.Time, at distrib.Timestamp) (op register.Operation, err error) {
	op = register.Operation{Kind: register.Put, AllowUncommitted: q.GetUncommitted(), Attempt: q.GetAttempt()}
	if op.Value, err = s.valueOf(q, now, at); err != nil {
		return op, err
	}
	if q.GetDelete() {
		if len(q.GetValue()) > 0 || q.GetTtlMs() > 0 {
			return op, invalid("delete cannot be combined with a value (%d bytes) or ttl_ms (%d)", len(q.GetValue()), q.GetTtlMs())
		}
		if q.GetExpiresMs() != 0 {
			return op, invalid("delete cannot be combined with expires_ms (%d)", q.GetExpiresMs())
		}
		op.Value = distrib.Value{Deleted: true, Time: at}
	}
	if err := setCondition(&op, q, key); err != nil {
		return op, err
	}
	if op.If == register.Always {
		return op, invalid("no condition is set: set one of expect_value, expect_context, expect_written_by, expect_exists or expect_absent")
	}
	return op, nil
}

// setCondition validates the condition of q, if it has one, and copies it to op.
func setCondition(op *register.Operation, q *api.CompareAndSwapRequest, key []byte) (err error) {
	switch e := q.GetExpect().(type) {
	case *api.CompareAndSwapRequest_ExpectValue:
		op.If, op.Expect = register.IfValue, e.ExpectValue
	case *api.CompareAndSwapRequest_ExpectContext:
		op.If = register.IfContextDescends
		if op.Context, err = core.DecodeContext(key, e.ExpectContext); err != nil {
			return invalid("%s", err)
		}
	case *api.CompareAndSwapRequest_ExpectAbsent:
		if e.ExpectAbsent {
			op.If = register.IfAbsent
		}
	case *api.CompareAndSwapRequest_ExpectExists:
		if e.ExpectExists {
			op.If = register.IfExists
		}
	case *api.CompareAndSwapRequest_ExpectWrittenBy:
		op.If, op.Expect = register.IfWritten, e.ExpectWrittenBy
		if _, err := opID(e.ExpectWrittenBy); err != nil {
			return invalid("expect_written_by: %s", err)
		}
	}
	if op.If != register.IfValue && q.GetExpectType() != api.ValueType_STRING {
		return invalid("expect_type is %s, but it applies only to expect_value", q.GetExpectType())
	}
	op.ExpectType, err = typeOf(q.GetExpectType())
	return err
}

func opID(b []byte) (id distrib.OpID, err error) {
	if len(b) != len(id) {
		return id, invalid("op_id of %d bytes, want %d", len(b), len(id))
	}
	if id = distrib.OpID(b); id == (distrib.OpID{}) {
		return id, invalid("op_id must not be %d zero bytes", len(b))
	}
	return id, nil
}

// valueRequest is the common part of a put and a compare-and-swap request.
type valueRequest interface {
	GetValue() []byte
	GetType() api.ValueType
	GetTtlMs() uint64
	GetExpiresMs() int64
}

// valueOf validates and returns the value that q writes. The TTL starts at now, and at is the
// value's timestamp.
func (s *Server) valueOf(q valueRequest, now time.Time, at distrib.Timestamp) (v distrib.Value, err error) {
	v = distrib.Value{Data: q.GetValue(), Time: at}
	if v.Type, err = typeOf(q.GetType()); err != nil {
		return v, err
	}
	if err := core.CheckData(v.Type, v.Data); err != nil {
		return v, invalid("%s", err)
	}
	v.Expires, err = expiryOf(q.GetTtlMs(), q.GetExpiresMs(), now)
	return v, err
}

// expiryOf validates the fields ttl_ms and expires_ms, and returns distrib.Value.Expires.
func expiryOf(ttlMs uint64, expiresMs int64, now time.Time) (int64, error) {
	switch most := uint64(math.MaxInt64 - now.UnixMilli()); {
	case expiresMs < 0:
		return 0, invalid("expires_ms is %d, want milliseconds since the Unix epoch, or 0 for no expiry", expiresMs)
	case ttlMs == 0:
		return expiresMs, nil
	case expiresMs != 0:
		return 0, invalid("ttl_ms (%d) and expires_ms (%d) are both set, want at most one", ttlMs, expiresMs)
	case ttlMs > most:
		return 0, invalid("ttl_ms is %d, the limit is %d", ttlMs, most)
	}
	return now.UnixMilli() + int64(ttlMs), nil
}

func scanOptions(q *api.ScanRequest, ns *core.Namespace, now time.Time) (o quorum.ScanOptions, err error) {
	if q.GetLast() != 0 && q.GetFirst() > q.GetLast() {
		return o, invalid("first token %016x is greater than last token %016x", q.GetFirst(), q.GetLast())
	}
	if n := len(q.GetKnownTags()); n > distrib.MaxWatchKeys {
		return o, invalid("known_tags has %d elements, want at most %d", n, distrib.MaxWatchKeys)
	}
	for _, field := range []struct {
		name string
		key  []byte
	}{{"after", q.GetAfter()}, {"prefix", q.GetPrefix()}, {"start", q.GetStart()}, {"end", q.GetEnd()}} {
		if err := ns.CheckKey(field.key); err != nil && len(field.key) > 0 {
			return o, invalid("%s: %s", field.name, err)
		}
	}
	if o.Range, err = ns.Range(q.GetPrefix(), q.GetStart(), q.GetEnd(), q.GetReverse()); err != nil {
		return o, invalid("%s", err)
	}
	if len(q.GetAfter()) > 0 {
		o.After = ns.Stored(q.GetAfter())
		if o.Range != nil && !o.Range.Contains(o.After) {
			return o, invalid("after is %.80q, which is outside the range: want a key that the same scan has returned", q.GetAfter())
		}
	}
	o.ExpectedKeys = int(min(q.GetLimit(), pageKeys))
	o.Filter = ns.Filter(q.GetPrefix())
	o.OmitValues = q.GetKeysOnly()
	if linearizable(q.GetLevel()) {
		return o, invalid(
			"level.consistency is LINEARIZABLE, which scans do not support: use ONE, QUORUM or ALL, and a linearizable get for each key that needs it")
	}
	o.First, o.Last, o.Now = q.GetFirst(), q.GetLast(), now.UnixMilli()
	o.R, err = quorumOf(q.GetLevel())
	return o, err
}
