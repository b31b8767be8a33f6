package client

import (
	"hash/crc32"
	"sync"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// sequences name linearizable writes. Those are here that no write uses: of the last one it is known what became of it.
type sequences struct {
	mu   sync.Mutex
	free [stripes][]core.Sequence
}

// stripes is into how many parts keys are divided, each with sequences of its own. A register remembers a change of each sequence, and stores and
// sends them all with each write: so it meets the same few, however many goroutines write.
const stripes = 1024

func (s *sequences) of(key []byte) *[]core.Sequence {
	return &s.free[crc32.ChecksumIEEE(key)%stripes]
}

// take returns the sequence that was put back last, so that writers who take turns on a key are few to its register.
func (s *sequences) take(key []byte) core.Sequence {
	s.mu.Lock()
	defer s.mu.Unlock()
	free := s.of(key)
	n := len(*free)
	if n == 0 {
		return core.NewSequence(newName())
	}
	q := (*free)[n-1]
	*free = (*free)[:n-1]
	return q
}

func (s *sequences) putBack(key []byte, q core.Sequence) {
	s.mu.Lock()
	free := s.of(key)
	*free = append(*free, q)
	s.mu.Unlock()
}

// called gives a write its name: id, or where that is zero a new one.
func (o *operation) called(id distrib.OpID) distrib.OpID {
	if o.op = id; id == (distrib.OpID{}) && o.linearizable {
		o.sequence = o.client.sequences.take(o.key)
		o.op = o.sequence.Next()
	}
	o.op = named(o.op)
	return o.op
}
