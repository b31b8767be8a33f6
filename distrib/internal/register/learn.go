package register

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// Decision says that the value of a ballot is decided.
type Decision struct {
	Key    []byte
	Ballot Ballot
	// Record is the value's, for an acceptor that was not asked to take it; empty: it was asked.
	Record core.Record
}

// MaxDecisions is how many are told at once.
const MaxDecisions = 1024

// Learn takes that the value of a ballot is decided. learned is what the data record must come to hold then; nil: nothing. behind
// says that the acceptor has taken neither this value nor a later one.
func (s *State) Learn(decided Ballot, data core.Record) (learned core.Record, behind bool) {
	if decided == s.Accepted && s.Linearizable() && lacks(data, s.Value.Record) {
		learned = s.Value.Record
	}
	return learned, s.Accepted.Compare(decided) < 0
}

// Learn is that of an acceptor's state, where it has taken the value. Where it need not have, it learns what comes with the decision: for
// eventual reads, and not as an acceptor.
func (d *Decision) Learn(s *State, data core.Record) (learned core.Record, behind bool) {
	if learned, behind = s.Learn(d.Ballot, data); !behind || len(d.Record) == 0 {
		return learned, behind
	}
	if lacks(data, d.Record) {
		learned = d.Record
	}
	return learned, false
}

// lacks reports whether a version was decided of which a data record knows nothing.
func lacks(data, decided core.Record) bool {
	held := Value{Record: data}
	return slices.ContainsFunc(decided, held.stray)
}

// AppendDecisions appends the encoding of list, of at most MaxDecisions, to dst and returns it.
func AppendDecisions(dst []byte, list []Decision) []byte {
	room := 0
	for i := range list {
		room += ballotsBytes + len(list[i].Key)
		for j := range list[i].Record {
			room += VersionBytes + len(list[i].Record[j].Value.Data)
		}
	}
	dst = binary.AppendUvarint(append(slices.Grow(dst, room), travelVersion), uint64(len(list)))
	var record []byte
	for _, d := range list {
		if record = record[:0]; len(d.Record) > 0 {
			record = core.AppendRecord(record, d.Record)
		}
		dst = appendBytes(AppendBallot(appendBytes(dst, d.Key), d.Ballot), record)
	}
	return dst
}

// DecodeDecisions reads what AppendDecisions made, which must be all of b. Its bytes alias b.
func DecodeDecisions(b []byte) (list []Decision, err error) {
	d := newDecoder(b)
	d.version()
	n := d.places()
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

// AppendLagging appends the encoding of the answer to decisions to dst and returns it: which of them, by their places, found an
// acceptor behind.
func AppendLagging(dst []byte, places []int) []byte {
	dst = binary.AppendUvarint(append(dst, travelVersion), uint64(len(places)))
	for _, i := range places {
		dst = binary.AppendUvarint(dst, uint64(i))
	}
	return dst
}

// DecodeLagging reads what AppendBehind made, which must be all of b, of the answer to so many decisions.
func DecodeLagging(b []byte, decisions int) (places []int, err error) {
	d := newDecoder(b)
	d.version()
	for range d.places() {
		i := d.Uvarint()
		if d.Err == nil && i >= uint64(decisions) {
			d.Fail(fmt.Sprintf("place %d of %d", i, decisions))
		}
		if d.Err != nil {
			break
		}
		places = append(places, int(i))
	}
	if err := d.end(); err != nil {
		return nil, err
	}
	return places, nil
}

// places reads how many decisions or places follow.
func (d *decoder) places() int {
	n := d.Uvarint()
	if d.Err == nil && n > MaxDecisions {
		d.Fail(fmt.Sprintf("%d decisions, the limit is %d", n, MaxDecisions))
	}
	if d.Err != nil {
		return 0
	}
	return int(n)
}
