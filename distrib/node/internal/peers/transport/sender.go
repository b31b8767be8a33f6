package transport

import (
	"io"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/gather"
)

// batchBytes is the size at which a batch of small frames is full, and the next frame starts a new
// one.
const batchBytes = 64 << 10

// ticket identifies the position of a frame in a sender's queues.
type ticket struct {
	large bool
	seq   uint64
}

// sender writes frames to a stream. A single goroutine, run, sends the frames that accumulated
// while it was sending the previous message. Frames larger than chunkBytes wait in a separate
// queue, and their chunks alternate with the batches of small frames.
type sender struct {
	send func(*outBatch) error
	// Called when a frame is queued, not when it is sent. By then the caller may have given up and
	// unpinned its view, and the frame must not pass for one from a newer epoch.
	epoch func() uint64

	mu          sync.Mutex // guards the fields below
	wake        sync.Cond
	small       []outBatch
	large       []largeFrame
	largeOffset int       // bytes of large[0] already sent
	bytes       int       // total size of both queues
	taken       [2]uint64 // number of small batches and of large frames handed to the stream
	closed      error
}

// largeFrame is a queued frame that is sent in chunks.
type largeFrame struct {
	outBatch // the chunk field holds the whole frame
	deadline time.Time
}

func newSender(send func(*outBatch) error, epoch func() uint64) *sender {
	s := &sender{send: send, epoch: epoch}
	s.wake.L = &s.mu
	return s
}

// queue adds a frame to the send queue. If the sender is closed, queue returns the error that
// closed it. The sender drops a large frame that it has not begun to send by deadline, unless that
// is zero.
func (s *sender) queue(deadline time.Time, k kind, id, arg uint64, o payload) (ticket, error) {
	if size := o.size(); size > chunkBytes { // encode outside the lock
		frame := appendFrame(make([]byte, 0, size+bodyOverhead), k, id, arg, o)
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.closed != nil {
			return ticket{}, s.closed
		}
		s.large = append(s.large, largeFrame{outBatch{epoch: s.epoch(), id: id, chunk: frame, total: len(frame)}, deadline})
		s.grow(len(frame))
		return ticket{true, s.taken[1] + uint64(len(s.large))}, nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed != nil {
		return ticket{}, s.closed
	}
	epoch := s.epoch() // a frame must not inherit a batch's older epoch, which may be fenced
	if n := len(s.small); n == 0 || s.small[n-1].epoch != epoch || s.small[n-1].small.frames() >= batchBytes {
		s.small = append(s.small, outBatch{epoch: epoch, small: newBuffer()})
	}
	b := s.small[len(s.small)-1].small
	before := len(b.b)
	b.b = appendFrame(b.b, k, id, arg, o)
	s.grow(len(b.b) - before)
	return ticket{false, s.taken[0] + uint64(len(s.small))}, nil
}

func appendFrame(dst []byte, k kind, id, arg uint64, o payload) []byte {
	start := len(dst)
	dst = o.append(beginFrame(dst, k, id, arg))
	endFrame(dst, start)
	return dst
}

func (s *sender) grow(n int) {
	if s.bytes == 0 {
		s.wake.Signal()
	}
	s.bytes += n
}

// queued returns the number of bytes waiting to be sent.
func (s *sender) queued() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bytes
}

// wasTaken reports whether any part of a frame may have been written to the stream.
func (s *sender) wasTaken(t ticket) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.large {
		return t.seq <= s.taken[1] || (t.seq == s.taken[1]+1 && s.largeOffset > 0)
	}
	return t.seq <= s.taken[0]
}

// abandon makes a large frame expire, so that it does not delay its own retry.
func (s *sender) abandon(t ticket) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.large && t.seq > s.taken[1] {
		s.large[t.seq-s.taken[1]-1].deadline = time.Unix(0, 0)
	}
}

// run sends queued frames until the stream breaks or the sender is closed, and returns the cause.
// If the sender is closed with io.EOF, run first drains the queues.
func (s *sender) run() error {
	small := true
	for {
		s.mu.Lock()
		s.dropExpired()
		for s.bytes == 0 && s.closed == nil {
			s.wake.Wait()
		}
		gather.More(&s.mu, func() int { return s.bytes })
		if s.closed != nil && (s.bytes == 0 || s.closed != io.EOF) {
			defer s.mu.Unlock()
			return s.closed
		}
		small = len(s.large) == 0 || (len(s.small) > 0 && !small)
		batch := s.take(small)
		s.mu.Unlock()
		if s.closeIfError(s.send(&batch)) != nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			return s.closed
		}
	}
}

// dropExpired drops the large frames at the front of the queue for which no caller waits any
// longer. They would delay the next ones until those expire too. The caller must hold s.mu.
func (s *sender) dropExpired() {
	for len(s.large) > 0 && s.largeOffset == 0 && !s.large[0].deadline.IsZero() && time.Now().After(s.large[0].deadline) {
		s.bytes -= s.large[0].total
		s.popLarge()
	}
}

func (s *sender) popLarge() {
	s.large[0] = largeFrame{}
	s.large, s.largeOffset = s.large[1:], 0
	s.taken[1]++
}

// take dequeues the next batch of small frames, or the next chunk of a large frame. The caller must
// hold s.mu.
func (s *sender) take(small bool) (b outBatch) {
	if small {
		b, s.small[0] = s.small[0], outBatch{}
		s.small = s.small[1:]
		s.bytes -= b.small.frames()
		s.taken[0]++
		return b
	}
	b = s.large[0].outBatch
	frame := b.chunk
	b.chunk = frame[s.largeOffset:min(s.largeOffset+chunkBytes, len(frame))]
	s.bytes -= len(b.chunk)
	s.largeOffset += len(b.chunk)
	if s.largeOffset == len(frame) {
		s.popLarge()
	}
	return b
}

// close makes run and later calls to queue return err.
func (s *sender) close(err error) { _ = s.closeIfError(err) }

func (s *sender) closeIfError(err error) error {
	if err == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed == nil || s.closed == io.EOF {
		s.closed = err
	}
	s.wake.Broadcast()
	return err
}
