package client

import (
	"hash/crc32"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// sequencePool holds the idle sequences from which linearizable writes take their operation IDs
// (see core.Sequence). A sequence returns to the pool only if the outcome of its last write is
// known, because using the next ID tells the register to forget the previous one.
type sequencePool struct {
	mu   sync.Mutex
	free [sequenceStripes][]core.Sequence
}

// sequenceStripes is the number of groups into which keys are hashed. Each group has its own
// sequences. A register keeps one history entry per sequence, and stores and sends the whole
// history with each write. Striping keeps that history short: a key sees the same few sequences
// regardless of how many goroutines are writing other keys.
const sequenceStripes = 1024

func (s *sequencePool) stripe(key []byte) *[]core.Sequence {
	return &s.free[crc32.ChecksumIEEE(key)%sequenceStripes]
}

// get takes the most recently used operation ID sequence from key's stripe, or creates one. Writers
// that take turns on a key then share a sequence, which keeps the key's deduplication history
// short.
func (s *sequencePool) get(key []byte) core.Sequence {
	s.mu.Lock()
	defer s.mu.Unlock()
	free := s.stripe(key)
	n := len(*free)
	if n == 0 {
		return core.NewSequence(randomOpID())
	}
	q := (*free)[n-1]
	*free = (*free)[:n-1]
	return q
}

func (s *sequencePool) put(key []byte, q core.Sequence) {
	s.mu.Lock()
	free := s.stripe(key)
	*free = append(*free, q)
	s.mu.Unlock()
}
