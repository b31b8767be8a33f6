package register

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/decode"
)

// The versions of a state: that of one whose value was copied is of its own.
const stateVersion, copiedVersion = 2, 3

// The marks of a change.
const changeCancelled, changeRetried, changeLate = 1, 2, 4

// AppendState appends the encoding of s to dst and returns it:
//
//	state  = version:1 ‖ promised ‖ accepted ‖ [value]      version: 2, or 3 of a copy; no value where accepted is zero
//	ballot = epoch ‖ time:8 ‖ node ‖ run
//	value  = birth ‖ minted ‖ forgotten:8 ‖ closed:8 ‖ count ‖ (op:16 ‖ time:8 ‖ mark:1 ‖ [late:8]).. ‖ record      mark: 1 cancelled, 2 retried, 4 late follows
//
// record is as package distrib encodes it. Integers with a width are big-endian, others uvarints. Equal states have
// equal encodings.
func AppendState(dst []byte, s *State) []byte {
	dst = slices.Grow(dst, ballotsBytes+s.Value.Size())
	version := byte(stateVersion)
	if s.Copied {
		version = copiedVersion
	}
	dst = AppendBallot(append(dst, version), s.Promised)
	dst = AppendBallot(dst, s.Accepted)
	if s.Accepted.Zero() {
		return dst
	}
	return AppendValue(dst, &s.Value)
}

// AppendBallot appends the encoding of b to dst and returns it.
func AppendBallot(dst []byte, b Ballot) []byte {
	dst = binary.AppendUvarint(dst, b.Epoch)
	dst = binary.BigEndian.AppendUint64(dst, uint64(b.Time))
	dst = binary.AppendUvarint(dst, b.Node)
	return binary.AppendUvarint(dst, b.Incarnation)
}

// AppendValue appends the encoding of v to dst and returns it.
func AppendValue(dst []byte, v *Value) []byte {
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, v.ActorEpoch), v.LastCounter)
	dst = binary.BigEndian.AppendUint64(dst, uint64(v.EvictedUpTo))
	dst = binary.BigEndian.AppendUint64(dst, uint64(v.ClosedUpTo))
	dst = binary.AppendUvarint(dst, uint64(len(v.History)))
	for _, c := range v.History {
		dst = binary.BigEndian.AppendUint64(append(dst, c.Op[:]...), uint64(c.Time))
		dst = append(dst, mark(c.Cancelled, changeCancelled)|mark(c.Retried, changeRetried)|mark(c.ReplacedOpenTime != 0, changeLate))
		if c.ReplacedOpenTime != 0 {
			dst = binary.BigEndian.AppendUint64(dst, uint64(c.ReplacedOpenTime))
		}
	}
	return core.AppendRecord(dst, v.Record)
}

// DecodeState reads what AppendState made, which must be all of b. The bytes of values alias b.
func DecodeState(b []byte) (s State, err error) {
	d := newDecoder(b)
	v := d.Byte()
	if s.Copied = v == copiedVersion; d.Err == nil && v != stateVersion && !s.Copied {
		d.Fail(fmt.Sprintf("version %d, this program knows %d and %d: another release has written it", v, stateVersion, copiedVersion))
	}
	s.Promised, s.Accepted = d.ballot(), d.ballot()
	switch {
	case s.Promised.Compare(s.Accepted) < 0:
		d.Fail("less is promised than accepted")
	case s.Accepted.Zero() && (s.Copied || len(d.Rest) > 0):
		d.Fail("bytes behind the end, or a copy of nothing")
	case !s.Accepted.Zero():
		s.Value = d.value()
	}
	if d.Err != nil {
		return State{}, d.wrong()
	}
	return s, nil
}

// DecodeBallot reads a ballot from the start of b and returns the bytes behind it.
func DecodeBallot(b []byte) (ballot Ballot, rest []byte, err error) {
	d := newDecoder(b)
	ballot = d.ballot()
	return ballot, d.Rest, d.wrong()
}

// DecodeValue reads what AppendValue made, which must be all of b. The bytes of values alias b.
func DecodeValue(b []byte) (Value, error) {
	d := newDecoder(b)
	v := d.value()
	return v, d.wrong()
}

// decoder reads the parts of a state.
type decoder struct {
	decode.Reader
	brief bool // the changes of a value are passed over, and its record is left
}

func newDecoder(b []byte) decoder { return decoder{Reader: decode.Reader{Rest: b}} }

// wrong says what is wrong with a state, nil: nothing.
func (d *decoder) wrong() error {
	if d.Err == nil {
		return nil
	}
	return fmt.Errorf("register: %w", d.Err)
}

func (d *decoder) time() distrib.Timestamp {
	return distrib.Timestamp(d.Uint64())
}

func (d *decoder) ballot() Ballot {
	return Ballot{Epoch: d.Uvarint(), Time: d.time(), Node: d.Uvarint(), Incarnation: d.Uvarint()}
}

// value reads what is left, which must be a value.
func (d *decoder) value() (v Value) {
	v.ActorEpoch, v.LastCounter, v.EvictedUpTo, v.ClosedUpTo = d.Uvarint(), d.Uvarint(), d.time(), d.time()
	n := d.Uvarint()
	if n > MaxHistory {
		d.Fail(fmt.Sprintf("%d changes, the limit is %d", n, MaxHistory))
		return Value{}
	}
	if n > 0 && !d.brief {
		v.History = make([]HistoryEntry, 0, n)
	}
	for range n {
		c := d.change()
		if d.Err != nil {
			return Value{}
		}
		if !d.brief {
			v.History = append(v.History, c)
		}
	}
	if d.Err != nil || d.brief {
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

func (d *decoder) change() HistoryEntry {
	c := HistoryEntry{Op: distrib.OpID(d.Take(len(distrib.OpID{}))), Time: d.time()}
	marks := d.Byte()
	if c.Cancelled, c.Retried = marks&changeCancelled != 0, marks&changeRetried != 0; marks > changeCancelled|changeRetried|changeLate {
		d.Fail("a mark that is none")
	}
	if marks&changeLate != 0 {
		if c.ReplacedOpenTime = d.time(); c.ReplacedOpenTime == 0 && d.Err == nil {
			d.Fail("a late change at no time")
		}
	}
	return c
}
