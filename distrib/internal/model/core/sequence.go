package core

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"hash/crc32"
	"sync"

	"github.com/cambiumdb/cambium/distrib"
)

// Sequence generates the operation IDs of consecutive linearizable writes. By using the next ID, a
// client promises not to retry or ask about the previous write. A register therefore remembers only
// the last write of each sequence, and rejects delayed attempts of earlier ones. RIFL uses
// per-client sequence numbers in the same way (Lee et al., "Implementing Linearizability at Large
// Scale and Low Latency", 2015).
//
// The IDs are version 8 UUIDs (RFC 9562) whose last 6 bytes are a counter.
type Sequence struct{ last distrib.OpID }

// counterAt is the offset of the counter in an ID.
const counterAt = 10

// NewSequence returns a sequence that is identified by 74 of the bits of random.
func NewSequence(random distrib.OpID) Sequence {
	random[6] = random[6]&0x0f | 0x80
	random[8] = random[8]&0x3f | 0x80
	clear(random[counterAt:])
	return Sequence{random}
}

// Next returns the ID for the next write.
func (s *Sequence) Next() distrib.OpID {
	n := binary.BigEndian.Uint64(s.last[8:])
	binary.BigEndian.PutUint64(s.last[8:], n+1) // the 48-bit counter never overflows in practice
	return s.last
}

// Follows reports whether a and b belong to the same sequence and a is the later one.
func Follows(a, b distrib.OpID) bool {
	return a[6]>>4 == 8 && a[8]>>6 == 2 && [counterAt]byte(a[:]) == [counterAt]byte(b[:]) && bytes.Compare(a[counterAt:], b[counterAt:]) > 0
}

// SequencePool holds the idle sequences from which writes take their operation IDs. The zero value
// is ready to use, and its methods are safe for concurrent use.
type SequencePool struct {
	mu   sync.Mutex
	free [sequenceStripes][]Sequence
}

// sequenceStripes is the number of groups into which keys are hashed. Each group has its own
// sequences. A register keeps one history entry per sequence, and stores and sends the whole
// history with each write. Striping keeps that history short: a key sees the same few sequences
// regardless of how many goroutines are writing other keys.
const sequenceStripes = 1024

func (p *SequencePool) stripe(key []byte) *[]Sequence {
	return &p.free[crc32.ChecksumIEEE(key)%sequenceStripes]
}

// Get takes the most recently used sequence from key's stripe, or creates one. Writers that take
// turns on a key then share a sequence.
func (p *SequencePool) Get(key []byte) Sequence {
	p.mu.Lock()
	defer p.mu.Unlock()
	free := p.stripe(key)
	n := len(*free)
	if n == 0 {
		var random distrib.OpID
		_, _ = rand.Read(random[:]) // never fails
		return NewSequence(random)
	}
	s := (*free)[n-1]
	*free = (*free)[:n-1]
	return s
}

// Put returns a sequence to the pool. The outcome of its last write must be known, because the next
// ID tells the register to forget that write.
func (p *SequencePool) Put(key []byte, s Sequence) {
	p.mu.Lock()
	defer p.mu.Unlock()
	free := p.stripe(key)
	*free = append(*free, s)
}
