package register

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/base/decode"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// The version bytes of an encoded State. A state with Copied set uses copiedVersion.
const stateVersion, copiedVersion = 8, 9

// hasIntent is added to the length of the history of a value with an intent. It exceeds MaxHistory.
const hasIntent = 1 << 15

// AppendState appends the encoding of s to dst and returns it:
//
//	state  = format:1 ‖ promised ‖ accepted ‖ [value]
//	ballot = epoch ‖ time:8 ‖ node ‖ incarnation
//	value  = version ‖ reapedCounter ‖ actorEpoch ‖ lastCounter ‖ evictedUpTo:8 ‖
//	         count ‖ entry.. ‖ [intent] ‖ record
//	entry  = op:16 ‖ time:8 ‖ version ‖ checksum:4
//	intent = attempt:16 ‖ slotVersion ‖ coordinator ‖ priority ‖ graceMillis ‖ time ‖ keyVersion
//
// format is 8, or 9 if the value is a copy. value is absent if accepted is zero. count is the
// number of entries, plus 32768 if the value has an intent. record is encoded by core.AppendRecord.
// Integers with a width are big-endian, and the others are uvarints. Equal states have equal
// encodings.
func AppendState(dst []byte, s *State) []byte {
	dst = slices.Grow(dst, headerBytes+s.Value.encodedSizeHint())
	version := byte(stateVersion)
	if s.Copied {
		version = copiedVersion
	}
	dst = appendBallot(append(dst, version), s.Promised)
	dst = appendBallot(dst, s.Accepted)
	if s.Accepted.Zero() {
		return dst
	}
	return appendValue(dst, &s.Value)
}

// appendBallot appends the encoding of b to dst and returns it.
func appendBallot(dst []byte, b Ballot) []byte {
	dst = binary.AppendUvarint(dst, b.Epoch)
	dst = binary.BigEndian.AppendUint64(dst, uint64(b.Time))
	dst = binary.AppendUvarint(dst, b.Node)
	return binary.AppendUvarint(dst, b.Incarnation)
}

// encodedSizeHint estimates the length of the encoding of v, to size a buffer.
func (v *Value) encodedSizeHint() int {
	const valueBytes, entryBytes, siblingBytes = 32, 40, 96
	bytes := valueBytes + entryBytes*len(v.History)
	for i := range v.Record {
		bytes += siblingBytes + len(v.Record[i].Value.Data)
	}
	return bytes
}

// appendValue appends the encoding of v to dst and returns it.
func appendValue(dst []byte, v *Value) []byte {
	for _, n := range [...]uint64{v.Version, v.ReapedCounter, v.ActorEpoch, v.LastCounter} {
		dst = binary.AppendUvarint(dst, n)
	}
	dst = binary.BigEndian.AppendUint64(dst, uint64(v.EvictedUpTo))
	count := uint64(len(v.History))
	if v.Intent != nil {
		count |= hasIntent
	}
	dst = binary.AppendUvarint(dst, count)
	for _, c := range v.History {
		dst = binary.BigEndian.AppendUint64(append(dst, c.Op[:]...), uint64(c.Time))
		dst = binary.AppendUvarint(dst, c.Version)
		dst = binary.BigEndian.AppendUint32(dst, c.Checksum)
	}
	if v.Intent != nil {
		dst = appendIntent(dst, v.Intent)
	}
	return core.AppendRecord(dst, v.Record)
}

// DecodeState decodes the output of AppendState, which must fill b. The result aliases b.
func DecodeState(b []byte) (s State, err error) {
	d := newDecoder(b)
	v := d.Byte()
	if d.Err == nil && v != stateVersion && v != copiedVersion {
		d.Fail(fmt.Sprintf("unsupported state version %d: this release reads versions %d and %d; run the build that wrote this data",
			v, stateVersion, copiedVersion))
	}
	s.Copied = v == copiedVersion
	s.Promised, s.Accepted = d.ballot(), d.ballot()
	switch {
	case s.Promised.Compare(s.Accepted) < 0:
		d.Fail("invalid state: promised ballot is lower than accepted ballot")
	case s.Accepted.Zero() && (s.Copied || len(d.Rest) > 0):
		d.Fail("invalid state: no accepted ballot, but trailing bytes or the copied flag")
	case !s.Accepted.Zero():
		s.Value = d.value()
	}
	if d.Err != nil {
		return State{}, d.wrapErr()
	}
	return s, nil
}

// decoder reads the fields of states and messages.
type decoder struct{ decode.Reader }

func newDecoder(b []byte) decoder { return decoder{Rest: b} }

// wrapErr returns the first decoding error with the package prefix, or nil.
func (d *decoder) wrapErr() error {
	if d.Err == nil {
		return nil
	}
	return fmt.Errorf("register: %w", d.Err)
}

func (d *decoder) time() distrib.Timestamp {
	return distrib.Timestamp(d.Uint64())
}

func (d *decoder) checksum() uint32 {
	return binary.BigEndian.Uint32(d.Take(4))
}

func (d *decoder) ballot() Ballot {
	return Ballot{Epoch: d.Uvarint(), Time: d.time(), Node: d.Uvarint(), Incarnation: d.Uvarint()}
}

// value decodes the rest of the input as a Value.
func (d *decoder) value() (v Value) {
	v.Version, v.ReapedCounter = d.Uvarint(), d.Uvarint()
	v.ActorEpoch, v.LastCounter, v.EvictedUpTo = d.Uvarint(), d.Uvarint(), d.time()
	const minEntryBytes = len(distrib.OpID{}) + 8 + 1 + 4
	count := d.Uvarint()
	n := count &^ hasIntent
	if n > uint64(len(d.Rest)/minEntryBytes) {
		d.Fail("unexpected end of data")
	}
	if n > MaxHistory {
		d.Fail(fmt.Sprintf("value has %d history entries, the limit is %d", n, MaxHistory))
	}
	if d.Err != nil {
		return Value{}
	}
	v.History = slices.Grow(v.History, int(n))
	for range n {
		v.History = append(v.History, HistoryEntry{Op: d.op(), Time: d.time(), Version: d.Uvarint(), Checksum: d.checksum()})
	}
	if count&hasIntent != 0 {
		v.Intent = new(d.intent())
	}
	if d.Err != nil {
		return Value{}
	}
	var err error
	if v.Record, err = core.DecodeRecord(d.Rest); err != nil {
		d.Fail(err.Error())
		return Value{}
	}
	d.Rest = nil
	return v
}
