package admission

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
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
		require.ErrorContains(t, <-refused, "the queue is full")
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
	go io.Copy(io.Discard, client)
	t.Cleanup(func() { _ = server.Close() })
	return server, func() bool { return client.SetDeadline(time.Time{}) == io.ErrClosedPipe }
}

func TestLimitEvictsOldestUnauthenticated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Limit(&pipeListener{}, Limits{Unauthenticated: 2})
		member, memberClosed := connect(t, l)
		Exempt(member.RemoteAddr())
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
		b, l := NewBudget(3*mib), Limit(&pipeListener{}, Limits{Unauthenticated: 10})
		stalled, stalledClosed := connect(t, l)
		go io.Copy(io.Discard, stalled)
		b.Watchdog(stalled.RemoteAddr(), func() {}).Start(mib)
		time.Sleep(time.Minute)
		require.False(t, stalledClosed(), "a slow client may stay while it is in no other's way")

		grow(t.Context(), b, 2*mib, 0)
		grow(t.Context(), b, mib, 0)
		transfer := func(bytes int, each time.Duration) bool {
			c, closed := connect(t, l)
			go io.Copy(io.Discard, c)
			w := b.Watchdog(c.RemoteAddr(), func() {})
			for range 100 {
				w.Start(bytes)
				time.Sleep(each)
				w.Stop()
			}
			return closed()
		}
		require.False(t, transfer(mib, time.Second))
		require.True(t, transfer(mib, 2*time.Second), "small delays add up")
		require.False(t, transfer(mib/8, 110*time.Millisecond))
		require.True(t, transfer(mib/8, 220*time.Millisecond), "delays below recheckInterval add up")
		require.True(t, stalledClosed())

		c, closed := connect(t, l)
		go io.Copy(io.Discard, c)
		b.Watchdog(c.RemoteAddr(), func() {}).Start(100 * mib)
		for range 20 {
			time.Sleep(time.Second)
			_, err := c.Write(make([]byte, mib))
			require.NoError(t, err)
		}
		time.Sleep(maxSilence + 2*recheckInterval)
		require.True(t, closed(), "a large message gives a stalled client no more time")
	})
}

// TestWatchdogIgnoresDelaysOfTheNode checks that a client is blamed only for the time during which
// the node was waiting for it.
func TestWatchdogIgnoresDelaysOfTheNode(t *testing.T) {
	// Each case delays a transfer on c by a minute, and leaves the node waiting for the client.
	for name, delay := range map[string]func(c net.Conn, w *Watchdog){
		"not reading": func(c net.Conn, _ *Watchdog) {
			time.Sleep(time.Minute)
			go io.Copy(io.Discard, c)
		},
		"not scheduled": func(c net.Conn, w *Watchdog) {
			go io.Copy(io.Discard, c)
			w.timer.Reset(time.Minute)
			time.Sleep(time.Minute)
		},
		"not scheduled in an earlier transfer": func(c net.Conn, w *Watchdog) {
			go io.Copy(io.Discard, c)
			w.timer.Stop()
			time.Sleep(time.Minute)
			w.Stop()
			w.Start(0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := NewBudget(3 * mib)
				grow(t.Context(), b, 2*mib, 0)
				grow(t.Context(), b, mib, 0)
				c, closed := connect(t, Limit(&pipeListener{}, Limits{Unauthenticated: 10}))
				w := b.Watchdog(c.RemoteAddr(), func() {})
				w.Start(mib)
				delay(c, w)
				time.Sleep(maxSilence - 2*recheckInterval)
				require.False(t, closed())
				time.Sleep(4 * recheckInterval)
				require.True(t, closed())
			})
		})
	}
}

func TestLimitEvictsOnlyIdleAuthenticated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Limit(&pipeListener{}, Limits{Unauthenticated: 10, Authenticated: 2})
		var calls []*Call
		var closed []func() bool
		for range 2 {
			c, isClosed := connect(t, l)
			call, err := Begin(c.RemoteAddr(), 1)
			require.NoError(t, err)
			require.NoError(t, Authenticated(c.RemoteAddr()))
			calls, closed = append(calls, call), append(closed, isClosed)
		}
		time.Sleep(time.Minute)
		late, _ := connect(t, l)
		require.ErrorIs(t, Authenticated(late.RemoteAddr()), core.ErrOverloaded)
		calls[1].End()
		require.Error(t, Authenticated(late.RemoteAddr()), "the connection was just used")
		time.Sleep(time.Second)
		require.NoError(t, Authenticated(late.RemoteAddr()))
		require.Equal(t, []bool{false, true}, []bool{closed[0](), closed[1]()})
	})
}

func TestCallsAreBounded(t *testing.T) {
	l := Limit(&pipeListener{}, Limits{Unauthenticated: 10, CallBytes: 2 * mib})
	greedy, _ := connect(t, l)
	first, err := Begin(greedy.RemoteAddr(), allowanceBytes+2*mib)
	require.NoError(t, err)
	_, err = Begin(greedy.RemoteAddr(), 1)
	require.ErrorIs(t, err, core.ErrOverloaded)

	modest, _ := connect(t, l)
	second, err := Begin(modest.RemoteAddr(), allowanceBytes)
	require.NoError(t, err)
	require.True(t, second.Resize(allowanceBytes+mib))
	require.False(t, second.Resize(allowanceBytes+mib+1))
	first.End()
	second.End()
	second.Resize(mib) // has no effect after End
	require.Zero(t, l.(*listener).callBytes)
}

// TestGoodputUnderOverload runs ten times more callers than can finish within their timeout. In
// the order of arrival, nearly all would get their memory too late.
func TestGoodputUnderOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout, work, length, slots = time.Second, 400 * time.Millisecond, time.Minute, 3
		b := NewBudget(48 * mib)
		var succeeded atomic.Int64
		var all sync.WaitGroup
		for i := range 100 {
			all.Go(func() {
				time.Sleep(time.Duration(i) * 7 * time.Millisecond)
				for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(core.RetryAfter) {
					r, deadline := b.Reservation(), time.Now().Add(timeout)
					ctx, cancel := context.WithTimeout(t.Context(), timeout/4*3)
					if r.Grow(ctx, 10*mib, 0) == nil {
						if time.Until(deadline) >= work {
							succeeded.Add(1)
						}
						time.Sleep(min(work, time.Until(deadline)))
					}
					r.Release()
					cancel()
				}
			})
		}
		all.Wait()
		require.Greater(t, succeeded.Load(), int64(length/work*slots*3/4))
	})
}

// TestCongestedQueueServesBothEnds checks that old waiters neither block a new one nor starve.
func TestCongestedQueueServesBothEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := NewBudget(3 * mib)
		holder, _ := grow(t.Context(), b, 2*mib, 0)
		_, dropped := grow(t.Context(), b, 2*mib, maxPinnedBytes/2)
		_, oldest := grow(t.Context(), b, 2*mib, maxPinnedBytes/4)
		time.Sleep(dropAfter)
		for range oldestEvery - 1 {
			newest, result := grow(t.Context(), b, 2*mib, maxPinnedBytes/2)
			holder.Release()
			require.NoError(t, <-result)
			holder = newest
		}
		require.ErrorIs(t, <-dropped, core.ErrOverloaded)
		grow(t.Context(), b, 2*mib, 0)
		holder.Release()
		require.NoError(t, <-oldest)
	})
}
