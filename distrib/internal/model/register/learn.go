package register

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Decision tells an acceptor that the value proposed for Key at Ballot is decided.
type Decision struct {
	Key    []byte
	Ballot Ballot
	// Value is the decided value. It is set only if the acceptor may not hold it, and is omitted if
	// its record is empty.
	Value Value
}

// MaxDecisions is the maximum number of decisions in one message.
const MaxDecisions = 1024

// Learn handles the news that the value of a ballot is decided. learned, if not nil, is a record to
// merge into the replica's record, data.
func (s *State) Learn(decided Ballot, data core.Record) (learned core.Record) {
	if decided == s.Accepted && s.HasValue() && lacks(data, s.Value.Record) {
		learned = s.Value.Record
	}
	return learned
}

// Learn is like State.Learn, but falls back on d.Value if the acceptor does not hold the value. The
// acceptor handles that like a delayed Accept, and learns its record even if it must reject it. The
// caller must remove the value if its epoch is below the fence.
//
// lagging reports that the acceptor's value has another ballot and d has no value. A later accepted
// value is no substitute, because it may never be decided.
func (d *Decision) Learn(s *State, data core.Record) (next State, learned core.Record, lagging bool) {
	if d.Ballot == s.Accepted {
		return *s, s.Learn(d.Ballot, data), false
	}
	if len(d.Value.Record) == 0 {
		return *s, nil, true
	}
	if lacks(data, d.Value.Record) {
		learned = d.Value.Record
	}
	step := StepResult{State: *s}
	step.applyRequest(&Request{Kind: Accept, Ballot: d.Ballot, Next: d.Ballot.Next(), Value: d.Value})
	return step.State, learned, false
}

// lacks reports whether decided has a version that data does not know.
func lacks(data, decided core.Record) bool {
	return slices.ContainsFunc(decided, func(s distrib.Sibling) bool { return !vclock.Covers(data, s.Dot) })
}

// AppendDecisions appends the encoding of list to dst and returns it. The list must have at most
// MaxDecisions elements.
func AppendDecisions(dst []byte, list []Decision) []byte {
	size := 0
	for i := range list {
		size += headerBytes + len(list[i].Key)
		if len(list[i].Value.Record) > 0 {
			size += list[i].Value.encodedSizeHint()
		}
	}
	dst = binary.AppendUvarint(append(slices.Grow(dst, size), wireVersion), uint64(len(list)))
	var value []byte
	for _, d := range list {
		value = value[:0]
		if len(d.Value.Record) > 0 {
			value = appendValue(value, &d.Value)
		}
		dst = appendBytes(appendBallot(appendBytes(dst, d.Key), d.Ballot), value)
	}
	return dst
}

// DecodeDecisions decodes the output of AppendDecisions, which must fill b. The result aliases b.
func DecodeDecisions(b []byte) (list []Decision, err error) {
	d := newDecoder(b)
	d.version()
	n := d.listLen()
	list = slices.Grow(list, n)
	for range n {
		list = append(list, Decision{Key: d.bytes(), Ballot: d.ballot()})
		if encoded := d.bytes(); len(encoded) > 0 {
			list[len(list)-1].Value = d.nestedValue(encoded)
		}
		if d.Err != nil {
			break
		}
	}
	if err := d.end(); err != nil {
		return nil, err
	}
	return list, nil
}

// AppendLagging appends the reply to a list of decisions to dst and returns it. The reply holds the
// indexes of the decisions whose values the acceptor may lack.
func AppendLagging(dst []byte, indexes []int) []byte {
	dst = binary.AppendUvarint(append(dst, wireVersion), uint64(len(indexes)))
	for _, i := range indexes {
		dst = binary.AppendUvarint(dst, uint64(i))
	}
	return dst
}

// DecodeLagging decodes the output of AppendLagging, which must fill b. decisions is the length of
// the list that the reply refers to.
func DecodeLagging(b []byte, decisions int) (indexes []int, err error) {
	d := newDecoder(b)
	d.version()
	for range d.listLen() {
		i := d.Uvarint()
		if d.Err == nil && i >= uint64(decisions) {
			d.Fail(fmt.Sprintf("decision index %d is out of range for %d decisions", i, decisions))
		}
		if d.Err != nil {
			break
		}
		indexes = append(indexes, int(i))
	}
	if err := d.end(); err != nil {
		return nil, err
	}
	return indexes, nil
}

// nestedValue decodes the value of a decision.
func (d *decoder) nestedValue(encoded []byte) Value {
	inner := newDecoder(encoded)
	v := inner.value()
	if inner.Err != nil {
		d.Fail(inner.Err.Error())
	} else if len(v.Record) == 0 {
		d.Fail("the value of a decision has an empty record")
	}
	return v
}

// listLen reads the length of a list of decisions or indexes.
func (d *decoder) listLen() int {
	n := d.Uvarint()
	if d.Err == nil && n > MaxDecisions {
		d.Fail(fmt.Sprintf("message has %d decisions, the limit is %d", n, MaxDecisions))
	}
	if d.Err != nil {
		return 0
	}
	return int(n)
}
