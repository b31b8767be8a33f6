package admission

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

const mib = 1 << 20

func requireUsage(t *testing.T, b *Budget, bytes, waiters int) {
	t.Helper()
	synctest.Wait()
	gotBytes, gotWaiters := b.Usage()
	require.Equal(t, [2]int{bytes, waiters}, [2]int{gotBytes, gotWaiters})
}

// grow starts to grow a new reservation, and returns it with the channel of the result.
func grow(ctx context.Context, b *Budget, bytes, pinned int) (*Reservation, chan error) {
	r, result := b.Reservation(), make(chan error, 1)
	go func() { result <- r.Grow(ctx, bytes, pinned) }()
	synctest.Wait()
	return &r, result
}

func TestLargeReservationsLeaveRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(3 * mib)
		huge, other := b.Reservation(), b.Reservation()
		require.True(t, huge.TryGrow(100*mib), "a reservation that is alone may exceed the limit")
		require.False(t, other.TryGrow(LargeBytes+1))
		for range 2 {
			r := b.Reservation()
			require.True(t, r.TryGrow(LargeBytes))
		}
		require.False(t, other.TryGrow(FreeBytes+1))
		require.True(t, other.TryGrow(FreeBytes))
		huge.Release()
		requireUsage(t, b, mib, 0)
	})
}

func TestWaitersAreServedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(6 * mib)
		holder, _ := grow(t.Context(), b, 3*mib, 0)
		ctx, cancel := context.WithCancel(t.Context())
		_, first := grow(ctx, b, 4*mib, 0)
		second, _ := grow(t.Context(), b, mib, 0) // would fit, but must not overtake
		third, _ := grow(t.Context(), b, 2*mib, 0)
		requireUsage(t, b, 3*mib, 3)
		cancel()
		require.ErrorIs(t, <-first, core.ErrOverloaded)
		requireUsage(t, b, 4*mib, 1)
		holder.Release()
		requireUsage(t, b, 3*mib, 0)
		second.Release()
		third.Release()
		requireUsage(t, b, 0, 0)
	})
}

func TestGrowingHoldersDoNotDeadlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(6 * mib)
		one, _ := grow(t.Context(), b, 2*mib, 0)
		two, _ := grow(t.Context(), b, 2*mib, 0)
		for _, r := range []*Reservation{one, two} {
			go func() {
				defer r.Release()
				_ = r.Grow(t.Context(), 4*mib, 0)
			}()
		}
		requireUsage(t, b, 0, 0)
	})
}

func TestWaitersAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(3 * mib)
		grow(t.Context(), b, 2*mib, 0)
		grow(t.Context(), b, mib, maxPinnedBytes)
		_, refused := grow(t.Context(), b, mib, 1)
		require.ErrorContains(t, <-refused, "too many requests are waiting")
		for range maxWaiters {
			grow(t.Context(), b, mib, 0)
		}
		requireUsage(t, b, 2*mib, maxWaiters)
	})
}

func TestShareAndSplit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(12 * mib)
		share := b.Share(100 * mib)
		own, _ := grow(t.Context(), share, 3*mib, 0)
		more := share.Reservation()
		require.False(t, more.TryGrow(2*mib), "a share has half of the budget")
		other, _ := grow(t.Context(), b, 5*mib, 0)
		require.False(t, more.TryGrow(mib), "the parent is full")
		requireUsage(t, share, 3*mib, 0)
		ctx, cancel := context.WithCancel(t.Context())
		_, result := grow(ctx, share, mib, 0)
		cancel()
		require.Error(t, <-result)
		requireUsage(t, share, 3*mib, 0)

		part := other.Split(LargeBytes)
		other.Release()
		own.Release()
		requireUsage(t, b, LargeBytes, 0)
		part.Release()
		require.Equal(t, [classes]int{}, b.held)
	})
}

// pipeListener accepts the server ends of in-memory connections.
type pipeListener struct {
	net.Listener
	next net.Conn
}

func (p *pipeListener) Accept() (net.Conn, error) { return p.next, nil }

// connect returns a connection of l, and a function that reports whether it has been closed.
func connect(t *testing.T, l net.Listener) (server net.Conn, closed func() bool) {
	client, raw := net.Pipe()
	l.(*listener).Listener.(*pipeListener).next = raw
	server, err := l.Accept()
	require.NoError(t, err)
	return server, func() bool { return client.SetDeadline(time.Time{}) == io.ErrClosedPipe }
}

func TestLimitEvictsOldestUnauthenticated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Limit(&pipeListener{}, 2)
		member, memberClosed := connect(t, l)
		Authenticated(member.RemoteAddr())
		gone, _ := connect(t, l)
		require.NoError(t, gone.Close())
		_, oldestClosed := connect(t, l)
		_, newerClosed := connect(t, l)
		require.False(t, oldestClosed())
		began := time.Now()
		connect(t, l)
		require.Equal(t, minLifetime, time.Since(began), "the oldest connection gets time for its handshake")
		require.Equal(t, []bool{false, true, false}, []bool{memberClosed(), oldestClosed(), newerClosed()})
	})
}

func TestWatchdog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, l := NewBudget(3*mib), Limit(&pipeListener{}, 10)
		stalled, stalledClosed := connect(t, l)
		b.Watchdog(stalled.RemoteAddr(), func() {}).Start(mib)
		time.Sleep(time.Minute)
		require.False(t, stalledClosed(), "a slow client may stay while it is in no other's way")

		grow(t.Context(), b, 2*mib, 0)
		grow(t.Context(), b, mib, 0)
		transfer := func(each time.Duration) bool {
			c, closed := connect(t, l)
			w := b.Watchdog(c.RemoteAddr(), func() {})
			for range 100 {
				w.Start(mib)
				time.Sleep(each)
				w.Stop()
			}
			return closed()
		}
		require.False(t, transfer(time.Second))
		require.True(t, transfer(2*time.Second), "small delays add up")
		require.True(t, stalledClosed())
	})
}
