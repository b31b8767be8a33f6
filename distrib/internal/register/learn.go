package register

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// Decision tells an acceptor that the value proposed for Key at Ballot is decided.
type Decision struct {
	Key    []byte
	Ballot Ballot
	// Record is the decided record. It is set only if the acceptor may not hold that value.
	Record core.Record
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

// Learn is like State.Learn, but falls back on d.Record if the acceptor does not hold the value.
// That record only serves eventual reads and does not change the acceptor's state. lagging reports
// that the acceptor's value has another ballot and d has no record. A later accepted value is no
// substitute, because it may never be decided.
func (d *Decision) Learn(s *State, data core.Record) (learned core.Record, lagging bool) {
	if d.Ballot == s.Accepted {
		return s.Learn(d.Ballot, data), false
	}
	if lacks(data, d.Record) {
		learned = d.Record
	}
	return learned, len(d.Record) == 0
}

// lacks reports whether decided has a version that data does not know.
func lacks(data, decided core.Record) bool { return len(unmergedWrites(data, decided)) > 0 }

// AppendDecisions appends the encoding of list to dst and returns it. The list must have at most
// MaxDecisions elements.
func AppendDecisions(dst []byte, list []Decision) []byte {
	size := 0
	for i := range list {
		size += headerBytes + len(list[i].Key)
		for j := range list[i].Record {
			size += VersionBytes + len(list[i].Record[j].Value.Data)
		}
	}
	dst = binary.AppendUvarint(append(slices.Grow(dst, size), wireVersion), uint64(len(list)))
	var record []byte
	for _, d := range list {
		record = record[:0]
		if len(d.Record) > 0 {
			record = core.AppendRecord(record, d.Record)
		}
		dst = appendBytes(appendBallot(appendBytes(dst, d.Key), d.Ballot), record)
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
		if record := d.bytes(); len(record) > 0 {
			list[len(list)-1].Record = d.record(record)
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
