package replica

import (
	"bytes"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// prefetchedHead is a head that StoredBytes has read. The Paxos request that usually follows takes
// it, and so needs no lookup of its own.
type prefetchedHead struct {
	key  []byte
	head core.Head
}

// maxPrefetchedBytes limits the size of a prefetchedHead. Each stripe holds at most one.
const maxPrefetchedBytes = 2 << 10

// StoredBytes returns the size of key's record without reading its separately stored values. It
// returns 0 if the record cannot be read. It never waits for a write.
func (r *Replica) StoredBytes(key []byte) int {
	if o, ok := r.metasOf(key).get(key); ok {
		return len(key) + o.bytes
	}
	s := r.stripeOf(key)
	locked := s.TryLock()
	if locked {
		defer s.Unlock()
	}
	stable := locked && r.deleting.Load() == nil
	h, err := r.readHead(r.headKey(key)) // the operation that needs the record reports the error
	size := int(h.Bytes(len(key)))
	if stable && err == nil && len(h.Record) > 0 && size+len(h.Register) <= maxPrefetchedBytes {
		s.prefetched = &prefetchedHead{bytes.Clone(key), h}
	}
	return size
}

// takePrefetched removes and returns the prefetched head of key. The caller must hold s.
func (s *stripe) takePrefetched(key []byte) (h core.Head, ok bool) {
	p := s.prefetched
	if p == nil || !bytes.Equal(p.key, key) {
		return h, false
	}
	s.prefetched = nil
	return p.head, true
}
