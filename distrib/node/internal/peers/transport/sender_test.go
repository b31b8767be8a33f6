package transport

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestWasTaken breaks the stream after each possible number of messages, and checks that wasTaken
// identifies the frames that were never written.
func TestWasTaken(t *testing.T) {
	broken := errors.New("broken")
	for messages := range 7 {
		var got []byte
		s := newSender(func(b *outBatch) error {
			messages--
			if messages < 0 {
				return broken
			}
			m, err := codec{}.Marshal(b)
			require.NoError(t, err)
			var in inBatch
			require.NoError(t, codec{}.Unmarshal(m, &in))
			got = append(got, in.frames...)
			m.Free()
			return nil
		}, func() uint64 { return 1 })
		sent := messages
		var tickets []ticket
		for id, size := range []int{10, chunkBytes + 10, 10, 2 * chunkBytes} {
			ticket, err := s.queue(time.Time{}, kindRead, uint64(id), 0, &readRequest{Key: make([]byte, size)})
			require.NoError(t, err)
			tickets = append(tickets, ticket)
		}
		for _, ticket := range tickets {
			require.False(t, s.wasTaken(ticket))
		}
		// The frames need six messages: a chunk of the first large frame, the two small frames, its
		// last chunk, and three chunks of the second. No send would fail, so close the sender
		// instead.
		if sent >= 6 {
			s.close(broken)
		}
		require.Equal(t, broken, s.run())
		arrived := map[uint64]bool{}
		require.NoError(t, eachFrame(got, &reassembler{}, func(f frame) error {
			arrived[f.id] = true
			return nil
		}))
		for id, ticket := range tickets {
			taken := sent < 6 && (id == 1 || (!ticket.large && sent >= 1) || (id == 3 && sent >= 3))
			require.Equal(t, taken, s.wasTaken(ticket), "frame %d after %d messages", id, sent)
			require.True(t, taken || !arrived[uint64(id)], "frame %d arrived but was reported as not taken", id)
		}
	}
}

// TestEpochIsTakenAtEnqueue checks that a request keeps its old epoch if the epoch changes while it
// is queued.
func TestEpochIsTakenAtEnqueue(t *testing.T) {
	epoch := uint64(1)
	var told []uint64
	s := newSender(func(b *outBatch) error {
		told = append(told, b.epoch)
		return nil
	}, func() uint64 { return epoch })
	for _, size := range []int{10, chunkBytes + 10} {
		_, err := s.queue(time.Time{}, kindRead, 1, 0, &readRequest{Key: make([]byte, size)})
		require.NoError(t, err)
	}
	epoch++
	_, err := s.queue(time.Time{}, kindRead, 1, 0, &readRequest{}) // must not join the older batch
	require.NoError(t, err)
	s.close(io.EOF)
	require.Equal(t, io.EOF, s.run())
	require.Equal(t, []uint64{1, 1, 1, 2}, told)
}

func TestSenderDropsExpiredLargeFrames(t *testing.T) {
	sent := 0
	s := newSender(func(b *outBatch) error {
		sent += len(b.chunk)
		return nil
	}, func() uint64 { return 1 })
	for _, left := range []time.Duration{-time.Second, time.Hour, -time.Second} {
		_, err := s.queue(time.Now().Add(left), kindRead, 1, 0, &readRequest{Key: make([]byte, 2*chunkBytes)})
		require.NoError(t, err)
	}
	queued := s.queued()
	s.close(io.EOF)
	require.Equal(t, io.EOF, s.run())
	require.Equal(t, queued/3, sent)
}
