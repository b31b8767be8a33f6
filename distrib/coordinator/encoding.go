package coordinator

import (
	"sync"
	"sync/atomic"
)

// encoding is the bytes of a request to registers. They are used again when all that were sent them have answered.
type encoding struct {
	bytes []byte
	holds atomic.Int32
}

var spareEncodings = sync.Pool{New: func() any { return new(encoding) }}

// keptEncoding is the most bytes that are used again.
const keptEncoding = 4 * lessonBytes

// encode returns what add makes of v, held once.
func encode[T any](add func([]byte, T) []byte, v T) *encoding {
	e := spareEncodings.Get().(*encoding)
	e.bytes = add(e.bytes[:0], v)
	return e.hold()
}

func (e *encoding) hold() *encoding {
	e.holds.Add(1)
	return e
}

func (e *encoding) drop() {
	if e.holds.Add(-1) == 0 && cap(e.bytes) <= keptEncoding {
		spareEncodings.Put(e)
	}
}
