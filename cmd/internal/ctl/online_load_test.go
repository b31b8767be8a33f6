package ctl

import (
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
)

func TestLoadRetries(t *testing.T) {
	overloaded := &client.Error{Outcome: client.Failed, Reason: api.ReasonOverloaded, RetryAfter: time.Second}
	unknown := &client.Error{Outcome: client.Unknown, Reason: api.ReasonTimeout, OpID: distrib.OpID{7}, Since: 9}
	// store loads two pairs. answer receives each write of the second one, and the elapsed time.
	store := func(answer func(w client.Write, elapsed time.Duration) error) (elapsed time.Duration, err error) {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			w := &loadWriter{retryFor: 15 * time.Second, atLine: (&loader{name: "f"}).atLine, warnings: io.Discard, window: loadBatchPairs}
			w.put = func(_ context.Context, writes []client.Write) []client.PutResult {
				results := make([]client.PutResult, len(writes))
				for i, write := range writes {
					if string(write.Key) == "b" {
						results[i].Err = answer(write, time.Since(start))
					}
				}
				return results
			}
			err = w.store(t.Context(), []dataset.Pair{{Key: []byte("a"), Line: 1}, {Key: []byte("b"), Line: 2}})
			elapsed = time.Since(start)
		})
		return elapsed, err
	}

	elapsed, err := store(func(_ client.Write, elapsed time.Duration) error {
		if elapsed < time.Minute {
			return overloaded
		}
		return nil
	})
	require.NoError(t, err, "overload must only slow a load down")
	require.Equal(t, time.Minute, elapsed)

	var seen []client.PutOptions
	answers := []error{unknown, overloaded, &client.Error{Outcome: client.Failed, Reason: api.ReasonAborted}, nil}
	record := func(w client.Write, _ time.Duration) error {
		seen = append(seen, w.Options)
		return answers[len(seen)-1]
	}
	_, err = store(record)
	require.NoError(t, err)
	retry := client.PutOptions{OpID: unknown.OpID, Since: unknown.Since, Retried: true}
	require.Equal(t, []client.PutOptions{{}, retry, retry, {}}, seen)

	seen = nil
	eventual := &client.Error{Outcome: client.Unknown, Reason: api.ReasonTimeout, Ticket: []byte("ticket")}
	answers = []error{eventual, overloaded, &client.Error{Outcome: client.Unknown, Reason: api.ReasonTicketExpired, Ticket: eventual.Ticket}, nil}
	_, err = store(record)
	require.ErrorIs(t, err, client.ErrTicketExpired, "a new ticket could bring back an overwritten value")
	retry = client.PutOptions{Ticket: eventual.Ticket}
	require.Equal(t, []client.PutOptions{{}, retry, retry}, seen)

	elapsed, err = store(func(client.Write, time.Duration) error { return unknown })
	require.ErrorContains(t, err, "f: line 2: ")
	require.Equal(t, 15*time.Second, elapsed)

	elapsed, err = store(func(client.Write, time.Duration) error { return &client.Error{Reason: api.ReasonInvalidArgument} })
	require.ErrorIs(t, err, client.ErrInvalid)
	require.Zero(t, elapsed)
}
