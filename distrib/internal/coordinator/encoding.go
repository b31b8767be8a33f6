package coordinator

import (
	"sync"
	"sync/atomic"
)

// encoding is the bytes of a request to registers. They are used again when all that were sent them have answered.
type encoding struct {
	bytes []byte
	holds atomic.Int32
	pool  *sync.Pool
}

// Encodings that nobody holds. In one pool each of the many short requests would come to have the room of a lesson.
var spareRequests, spareLessons sync.Pool

// keptEncoding is the most bytes that are used again.
const keptEncoding = 4 * lessonBytes

// encode returns what add makes of v, held once.
func encode[T any](pool *sync.Pool, add func([]byte, T) []byte, v T) *encoding {
	e, ok := pool.Get().(*encoding)
	if !ok {
		e = &encoding{pool: pool}
	}
	e.bytes = add(e.bytes[:0], v)
	return e.hold()
}

func (e *encoding) hold() *encoding {
	e.holds.Add(1)
	return e
}

func (e *encoding) drop() {
	if e.holds.Add(-1) == 0 && cap(e.bytes) <= keptEncoding {
		e.pool.Put(e)
	}
}
