package core

import (
	"bytes"
	"encoding/binary"

	"github.com/cambiumdb/cambium/distrib"
)

// Sequence names linearizable writes that follow one another: who takes the next name does not ask any more what became of the write
// before. So a register remembers the last one of a sequence only, and no late try of those before is carried out. (Rifl does so with the
// numbers of a client: Lee et al., "Implementing Linearizability at Large Scale and Low Latency", 2015.) Eventual writes must not have
// such names.
//
// They are UUIDs of version 8 (RFC 9562), of which the last 6 bytes count.
type Sequence struct{ last distrib.OpID }

// counterAt is where the number of an operation in its sequence begins.
const counterAt = 10

// NewSequence returns a sequence that is like no other as long as random is: of its 16 bytes 74 bits are used.
func NewSequence(random distrib.OpID) Sequence {
	random[6] = random[6]&0x0f | 0x80
	random[8] = random[8]&0x3f | 0x80
	clear(random[counterAt:])
	return Sequence{random}
}

// Next is the name of the next write.
func (s *Sequence) Next() distrib.OpID {
	n := binary.BigEndian.Uint64(s.last[8:])
	binary.BigEndian.PutUint64(s.last[8:], n+1) // 2^48 of them are never reached
	return s.last
}

// Follows reports whether a is a later write of the sequence of b.
func Follows(a, b distrib.OpID) bool {
	return a[6]>>4 == 8 && a[8]>>6 == 2 && [counterAt]byte(a[:]) == [counterAt]byte(b[:]) && bytes.Compare(a[counterAt:], b[counterAt:]) > 0
}
