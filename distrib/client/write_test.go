package client

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// eventualWrites holds the ways to write the key "k". ticket may be nil.
var eventualWrites = map[string]func(c *Client, ticket []byte) error{
	"put": func(c *Client, ticket []byte) error {
		_, err := c.Put(ctx, []byte("k"), []byte("v"), PutOptions{Ticket: ticket})
		return err
	},
	"delete": func(c *Client, ticket []byte) error {
		_, err := c.Delete(ctx, []byte("k"), DeleteOptions{Ticket: ticket})
		return err
	},
	"batch": func(c *Client, ticket []byte) error {
		return c.BatchPut(ctx, []Write{{Key: []byte("k"), Value: []byte("v"), Options: PutOptions{Ticket: ticket}}})[0].Err
	},
}

// describeResult returns "ok", or the outcome, the reason and the ticket of err.
func describeResult(err error) string {
	if e, ok := errors.AsType[*Error](err); ok {
		return strings.TrimSpace(fmt.Sprintf("%s %s %s", e.Outcome, e.Reason, e.Ticket))
	}
	return "ok"
}

// TestStepsOfEventualWrite scripts the reservations and the stores of the first and second node.
// The ticket k@N is that of the Nth reservation that a node has executed.
func TestStepsOfEventualWrite(t *testing.T) {
	for _, c := range []struct {
		name, first, second string
		steps, want         string
		versions            int
	}{
		{"healthy", "ok", "ok", "reserve k@1", "ok", 1},
		{"reservation fails over", "break ok", "ok", "reserve reserve k@1", "ok", 1},
		{"reservation is hedged, and arrives after the write", "600ms", "ok", "reserve reserve k@1", "ok", 1},
		{"no reservation is answered", "hang", "hang", "reserve reserve", "FAILED TIMEOUT", 0},
		{"store fails over", "ok unknown", "ok", "reserve k@1 k@1", "ok", 1},
		{"store is hedged, and arrives after the write", "ok 600ms", "ok", "reserve k@1 k@1", "ok", 1},
		{"no store is answered", "ok hang", "hang", "reserve k@1 k@1", "UNKNOWN TIMEOUT k@1", 0},
		{"all stores fail", "ok failed", "failed", "reserve k@1 k@1 k@1 k@1", "FAILED UNAVAILABLE", 0},
		{"ticket expires before any store", "ok old-ticket ok", "ok", "reserve k@1 reserve k@2", "ok", 1},
		{"ticket expires after a failed store", "ok failed ok", "old-ticket", "reserve k@1 k@1 reserve k@2", "ok", 1},
		{"ticket expires twice", "ok old-ticket ok old-ticket", "ok", "reserve k@1 reserve k@2", "FAILED TICKET_EXPIRED", 0},
		{"ticket expires after an unknown outcome", "ok unknown ok", "old-ticket ok", "reserve k@1 k@1", "UNKNOWN TIMEOUT k@1", 0},
		{"ticket expires after a broken stream", "ok break ok", "old-ticket ok", "reserve k@1 k@1", "UNKNOWN TICKET_EXPIRED k@1", 0},
		{"ticket expires while a store is in flight", "ok 600ms", "old-ticket ok", "reserve k@1 k@1", "ok", 1},
		{"ticket expires while a store hangs", "ok hang ok", "old-ticket ok", "reserve k@1 k@1", "UNKNOWN TIMEOUT k@1", 0},
	} {
		for name, write := range eventualWrites {
			runSimulated(t, c.name+"/"+name, func(t *testing.T) {
				f := newFakeCluster(t, 2)
				f.scriptReserves.Store(true)
				f.ignoreGets.Store(true)
				cl := f.open(t, Options{Timeout: time.Second})
				order := f.order(cl, []byte("k"))
				order[0].setScript(strings.Fields(c.first)...)
				order[1].setScript(strings.Fields(c.second)...)
				require.Equal(t, c.want, describeResult(write(cl, nil)))
				time.Sleep(time.Second) // for the delayed requests
				f.mu.Lock()
				defer f.mu.Unlock()
				require.Equal(t, c.steps, strings.Join(f.steps, " "))
				require.Len(t, f.store["k"], c.versions)
			})
		}
	}
}

// An earlier call may have stored the caller's ticket, so no failure is definite, and the client
// must not replace the ticket.
func TestRetryWithTicket(t *testing.T) {
	for name, write := range eventualWrites {
		runSimulated(t, name, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			c := f.open(t, Options{Timeout: time.Second})
			f.nodes[0].setScript("2s")
			var unknown *Error
			require.ErrorAs(t, write(c, nil), &unknown)
			for _, step := range [][3]string{
				{"failed", "UNKNOWN UNAVAILABLE k@1", "read the key, or retry the write with the ticket in this error"},
				{"old-ticket", "UNKNOWN TICKET_EXPIRED k@1", "after old-ticket"},
			} {
				f.nodes[0].setScript(step[0])
				require.ErrorAs(t, write(c, unknown.Ticket), &unknown)
				require.Equal(t, step[1], describeResult(unknown))
				require.Equal(t, step[2], unknown.Suggestion)
			}
			f.nodes[0].setScript("ok")
			require.NoError(t, write(c, unknown.Ticket))
			time.Sleep(2 * time.Second) // for the first store
			f.mu.Lock()
			defer f.mu.Unlock()
			require.NotContains(t, f.steps[1:], "reserve")
			require.Len(t, f.store["k"], 1)
		})
	}
}

func TestTimeoutCoversBothSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.scriptReserves.Store(true)
		f.ignoreGets.Store(true)
		f.nodes[0].setScript("600ms")
		err := eventualWrites["put"](f.open(t, Options{Timeout: time.Second}), nil)
		require.Equal(t, "UNKNOWN TIMEOUT k@1", describeResult(err))
	})
}

// A write must be stored, or reissued and stored, before the next write of its key is reserved.
// Otherwise the later one would not replace it.
func TestBatchReservesInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.nodes[0].setScript("old-ticket", "ok")
		writes := []Write{{Key: []byte("k")}, {Key: []byte("j")}, {Key: []byte("k")}, {Key: []byte("l"), Options: PutOptions{Level: linearizableLevel}}}
		for _, r := range f.open(t, Options{}).BatchPut(ctx, writes) {
			require.NoError(t, r.Err)
		}
		require.Equal(t, "reserve reserve k@1 j@1 reserve k@2 reserve k@3", strings.Join(f.steps, " "))
		require.NotZero(t, f.store["l"][0].Op)
	})
}

// Each write of a batch must get its own ticket and result, also beyond the first reservations.
func TestLargeBatchPut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.scriptReserves.Store(true)
		f.nodes[0].setScript("ok", "siblings", "ok")
		writes := make([]Write, batchReservations+3)
		for i := range writes {
			writes[i] = Write{Key: fmt.Append(nil, i), Value: fmt.Append(nil, i)}
		}
		for i, r := range f.open(t, Options{}).BatchPut(ctx, writes) {
			key := writes[i].Key
			if i == 1 {
				require.Equal(t, "FAILED TOO_MANY_SIBLINGS", describeResult(r.Err))
				require.Nil(t, r.Put)
				require.Empty(t, f.store[string(key)])
				continue
			}
			require.NoError(t, r.Err)
			require.Equal(t, core.AppendContext(nil, key, f.store[string(key)][0].Context()), r.Put.Context)
			require.Equal(t, fmt.Sprintf("%s@1", key), string(f.nodes[0].ops[i-min(i/2, 1)]))
		}
	})
}
