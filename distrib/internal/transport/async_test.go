package transport

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// startPut starts a put and returns a channel that receives its result.
func (p *pair) startPut(deadline time.Time, key string) chan error {
	result := make(chan error, 2)
	p.client.StartPut(deadline, 2, &core.PutRequest{Key: []byte(key), Value: distrib.Value{Data: []byte("v")}}, func(r *core.PutReply, err error) {
		if err == nil && string(r.Sibling.Value.Data) != "v" {
			err = fmt.Errorf("unexpected value %q in the reply", r.Sibling.Value.Data)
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
		require.NoError(t, <-p.startPut(farDeadline(), "k"))
		require.ErrorIs(t, <-p.startPut(farDeadline(), "bad"), core.ErrOverloaded)
		merged := make(chan error, 1)
		p.client.StartMerge(farDeadline(), 2, &core.MergeRequest{Key: []byte("k")}, func(err error) { merged <- err })
		require.NoError(t, <-merged)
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
	require.NoError(t, <-p.startPut(farDeadline(), "k"))
	p.faults[1].Set([]string{"n1"}, nil, 0) // drop the replies
	err := <-p.startPut(time.Now().Add(10*time.Millisecond), "k")
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.NotErrorIs(t, err, core.ErrRefused)
	p.faults[1].Set(nil, nil, 0)
	p.faults[0].Set([]string{"n2"}, nil, 0)
	require.ErrorIs(t, <-p.startPut(time.Now().Add(10*time.Millisecond), "k"), context.DeadlineExceeded)
	p.faults[0].Set(nil, nil, 0)

	hangs := p.startPut(farDeadline(), "hang")
	<-began
	var ends []chan error
	var all sync.WaitGroup
	var mu sync.Mutex // guards ends
	for range 8 {
		all.Go(func() {
			for range 200 {
				result := p.startPut(farDeadline(), "k")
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
	require.ErrorIs(t, <-p.startPut(farDeadline(), "k"), core.ErrUnreachable)
	p.client.Close()
	require.ErrorIs(t, <-p.startPut(farDeadline(), "k"), core.ErrUnreachable)
	require.Empty(t, hangs)
}
