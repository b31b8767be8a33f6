package transport

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// startReserve starts a reservation and returns a channel that receives its result.
func (p *pair) startReserve(deadline time.Time, key string) chan error {
	result := make(chan error, 2)
	p.client.StartReserve(deadline, 2, &core.ReserveRequest{Key: []byte(key)}, func(r *core.Reservation, err error) {
		if err == nil && r.Dot != dot(1) {
			err = fmt.Errorf("unexpected dot %v in the reply", r.Dot)
		}
		result <- err
	})
	return result
}

func farDeadline() time.Time { return time.Now().Add(time.Minute) }

// TestAsyncRequests checks that asynchronous requests deliver replies and errors, both before and
// after the link is open.
func TestAsyncRequests(t *testing.T) {
	p := newPair(t, &echo{func(_ context.Context, key []byte) error {
		if string(key) == "bad" {
			return &core.OverloadedError{Detail: "full"}
		}
		return nil
	}}, nil)
	for range 2 {
		require.NoError(t, <-p.startReserve(farDeadline(), "k"))
		require.ErrorIs(t, <-p.startReserve(farDeadline(), "bad"), core.ErrOverloaded)
		merged := make(chan string, 1)
		p.client.StartMerge(farDeadline(), 2, &core.MergeRequest{Key: []byte("k"), Record: core.Record{{Dot: dot(1)}}}, func(siblings int, err error) {
			merged <- fmt.Sprint(siblings, err)
		})
		require.Equal(t, "1 <nil>", <-merged)
		read := make(chan string, 1)
		p.client.StartRead(farDeadline(), 2, &core.ReadRequest{Key: []byte("k")}, func(r *core.ReadReply, err error) {
			read <- fmt.Sprint(string(r.Record[0].Value.Data), err)
		})
		require.Equal(t, "k<nil>", <-read)
	}
}

// TestAsyncRequestsCompleteOnce checks that an unanswered request fails when its deadline passes or
// its link breaks, that only unsent requests count as refused, and that each callback runs once.
func TestAsyncRequestsCompleteOnce(t *testing.T) {
	began := make(chan struct{}, 100)
	e := &echo{func(ctx context.Context, key []byte) error {
		if string(key) == "hang" {
			began <- struct{}{}
			<-ctx.Done()
		}
		return nil
	}}
	p := newPair(t, e, nil)
	require.NoError(t, <-p.startReserve(farDeadline(), "k"))
	p.faults[1].Set([]string{"n1"}, nil, 0) // drop the replies
	err := <-p.startReserve(time.Now().Add(10*time.Millisecond), "k")
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.NotErrorIs(t, err, core.ErrRefused)
	p.faults[1].Set(nil, nil, 0)
	p.faults[0].Set([]string{"n2"}, nil, 0)
	require.ErrorIs(t, <-p.startReserve(time.Now().Add(10*time.Millisecond), "k"), context.DeadlineExceeded)
	p.faults[0].Set(nil, nil, 0)

	hangs := p.startReserve(farDeadline(), "hang")
	<-began
	var ends []chan error
	var all sync.WaitGroup
	var mu sync.Mutex // guards ends
	for range 8 {
		all.Go(func() {
			for range 200 {
				result := p.startReserve(farDeadline(), "k")
				mu.Lock()
				ends = append(ends, result)
				mu.Unlock()
			}
		})
	}
	p.kill()
	err = <-hangs
	require.Error(t, err)
	require.NotErrorIs(t, err, core.ErrRefused)
	all.Wait()
	for _, result := range ends {
		<-result // any result is acceptable
		require.Empty(t, result)
	}
	require.ErrorIs(t, <-p.startReserve(farDeadline(), "k"), core.ErrUnreachable)
	p.client.Close()
	require.ErrorIs(t, <-p.startReserve(farDeadline(), "k"), core.ErrUnreachable)
	require.Empty(t, hangs)
}

// The handler cannot finish until StartStep has returned, so a synchronous call would deadlock.
func TestLocalAcceptDoesNotBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewClient(ClientOptions{Node: newFakeNode(1, ""), Local: &echo{}})
		defer c.Close()
		result := make(chan error)
		accept := register.AppendRequest(nil, &register.Request{Kind: register.Accept})
		c.StartStep(time.Time{}, 1, []byte("key"), accept, func(_ []byte, err error) { result <- err })
		require.NoError(t, <-result)
	})
}
