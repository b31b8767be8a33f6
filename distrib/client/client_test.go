package client

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/connectivity"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

var ctx = context.Background()

// TestOutcomes scripts the first, second and third node that the client tries, and checks the
// outcome of a put or get and the number of stores or gets that each node receives.
func TestOutcomes(t *testing.T) {
	for _, c := range []struct {
		name   string
		nodes  [3]string // one script per node
		get    bool
		want   string // "ok by NODE" or "OUTCOME REASON"
		asked  [3]int // requests per node
		reason error
	}{
		{"healthy", [3]string{"ok", "ok", "ok"}, false, "ok by first", [3]int{1, 0, 0}, nil},
		{"first node down", [3]string{"down", "ok", "ok"}, false, "ok by second", [3]int{0, 1, 0}, nil},
		{"two nodes down", [3]string{"down", "down", "ok"}, false, "ok by third", [3]int{0, 0, 1}, nil},
		{"all nodes down", [3]string{"down", "down", "down"}, false, "FAILED UNAVAILABLE", [3]int{}, ErrUnavailable},
		{"broken stream fails over", [3]string{"break", "ok", "ok"}, false, "ok by second", [3]int{1, 1, 0}, nil},
		{"hung node is hedged", [3]string{"hang", "ok", "ok"}, false, "ok by second", [3]int{1, 1, 0}, nil},
		{"two nodes hang", [3]string{"hang", "hang", "ok"}, false, "ok by third", [3]int{1, 1, 1}, nil},
		{"all nodes hang", [3]string{"hang", "hang", "hang"}, false, "UNKNOWN TIMEOUT", [3]int{1, 1, 1}, ErrTimeout},
		{"all nodes hang on a get", [3]string{"hang", "hang", "hang"}, true, "FAILED TIMEOUT", [3]int{1, 1, 1}, ErrTimeout},
		{"first node slow, others hang", [3]string{"600ms", "hang", "hang"}, false, "ok by first", [3]int{1, 1, 1}, nil},
		{"FAILED fails over", [3]string{"failed", "ok", "ok"}, false, "ok by second", [3]int{1, 1, 0}, nil},
		{"all nodes return FAILED in both rounds", [3]string{"failed", "failed", "failed"}, false, "FAILED UNAVAILABLE", [3]int{2, 2, 2}, ErrUnavailable},
		{"one node returns UNKNOWN", [3]string{"unknown", "failed", "failed"}, false, "UNKNOWN TIMEOUT", [3]int{2, 2, 2}, ErrTimeout},
		{"UNKNOWN, then success", [3]string{"unknown", "ok", "ok"}, false, "ok by second", [3]int{1, 1, 0}, nil},
		{"broken stream, then all FAILED", [3]string{"break failed", "failed", "failed"}, false, "UNKNOWN UNAVAILABLE", [3]int{2, 2, 2}, ErrUnavailable},
		{"first node hangs, others FAILED", [3]string{"hang", "failed", "failed"}, false, "UNKNOWN TIMEOUT", [3]int{1, 1, 1}, ErrTimeout},
		{"invalid is not retried", [3]string{"invalid", "ok", "ok"}, false, "FAILED INVALID_ARGUMENT", [3]int{1, 0, 0}, ErrInvalid},
		{"unimplemented is not retried", [3]string{"unimplemented", "ok", "ok"}, false, "FAILED UNIMPLEMENTED", [3]int{1, 0, 0}, ErrUnimplemented},
		{"too many siblings is not retried", [3]string{"siblings", "ok", "ok"}, false, "FAILED TOO_MANY_SIBLINGS", [3]int{1, 0, 0}, ErrTooManySiblings},
		{"broken stream, then too many siblings", [3]string{"break", "siblings", "ok"}, false,
			"UNKNOWN TOO_MANY_SIBLINGS", [3]int{1, 1, 0}, ErrTooManySiblings},
		{"overloaded fails over after a pause", [3]string{"overloaded:1ms", "ok", "ok"}, false, "ok by second", [3]int{1, 1, 0}, nil},
		{"all nodes overloaded briefly", [3]string{"overloaded:1ms ok", "overloaded:1ms", "overloaded:1ms"}, false, "ok by first", [3]int{2, 1, 1}, nil},
		{"all nodes stay overloaded", [3]string{"overloaded:1ms", "overloaded:1ms", "overloaded:1ms"},
			false, "FAILED OVERLOADED", [3]int{4, 4, 4}, ErrOverloaded},
		{"overwrite of a hot key stays with its node", [3]string{"hot:1ms hot:1ms ok", "ok", "ok"}, false, "ok by first", [3]int{3, 0, 0}, nil},
		{"hot key with a hint beyond the deadline", [3]string{"hot:1h", "ok", "ok"}, false, "FAILED OVERLOADED", [3]int{1, 0, 0}, ErrOverloaded},
		{"empty response fails over", [3]string{"empty", "ok", "ok"}, false, "ok by second", [3]int{1, 1, 0}, nil},
		{"only empty responses", [3]string{"empty", "empty", "empty"}, false, "UNKNOWN UNAVAILABLE", [3]int{2, 2, 2}, ErrUnavailable},
	} {
		runSimulated(t, c.name, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			cl := f.open(t, Options{Timeout: time.Second})
			key := []byte("k")
			order := f.order(cl, key)
			for i, words := range c.nodes {
				order[i].setScript(strings.Fields(words)...)
				if words == "down" {
					order[i].kill()
					order[i].setScript("ok")
					conn, err := cl.node(order[i].addr, "").connection()
					require.NoError(t, err)
					// Wait until the client has noticed.
					require.Eventually(t, func() bool { return conn.GetState() != connectivity.Ready }, 10*time.Second, time.Millisecond)
				}
			}
			got := ""
			var err error
			if c.get {
				_, err = cl.Get(ctx, key, GetOptions{})
			} else {
				var put *Put
				if put, err = cl.Put(ctx, key, []byte("v"), PutOptions{}); err == nil {
					for i, n := range order {
						if put.Acknowledged[0].Node == n.name {
							got = "ok by " + []string{"first", "second", "third"}[i]
						}
					}
				}
			}
			if e := (*Error)(nil); errors.As(err, &e) {
				got = e.Outcome.String() + " " + e.Reason
				require.ErrorIs(t, err, c.reason)
				require.NotEmpty(t, e.Message)
			}
			require.Equal(t, c.want, got, "%v", err)
			var ops [][]byte
			for i, n := range order {
				require.Len(t, n.requests(), c.asked[i], "node %d: %v", i, err)
				ops = append(ops, n.ops...)
			}
			for _, op := range ops {
				require.Equal(t, "k@1", string(op), "all attempts carry the same ticket")
			}
		})
	}
}

// TestRetried checks that an attempt of a linearizable write has the retried flag exactly if an
// earlier attempt may have been applied, or if the caller set Retried.
func TestRetried(t *testing.T) { synctest.Test(t, testRetried) }

func testRetried(t *testing.T) {
	for _, c := range []struct {
		nodes  [3]string
		always bool
		want   []bool
	}{
		{[3]string{"ok", "ok", "ok"}, false, []bool{false}},
		{[3]string{"ok", "ok", "ok"}, true, []bool{true}},
		{[3]string{"failed", "ok", "ok"}, false, []bool{false, false}},
		{[3]string{"overloaded:1ms", "failed", "ok"}, false, []bool{false, false, false}},
		{[3]string{"unknown", "ok", "ok"}, false, []bool{false, true}},
		{[3]string{"break", "failed", "ok"}, false, []bool{false, true, true}},
		{[3]string{"failed", "hang", "ok"}, false, []bool{false, false, true}},
	} {
		for _, size := range []int{10, 2 * maxBatchedRequestBytes} {
			f := newFakeCluster(t, 3)
			cl := f.open(t, Options{})
			for i, n := range f.order(cl, []byte("k")) {
				n.setScript(c.nodes[i])
			}
			f.ignoreGets.Store(true)
			put, err := cl.Put(ctx, []byte("k"), make([]byte, size), PutOptions{Level: linearizableLevel, Retried: c.always, OpID: distrib.OpID{1}, Since: 1})
			require.NoError(t, err)
			require.Equal(t, c.want, f.retried, "%v", c.nodes)
			f.mu.Lock()
			require.Len(t, f.store["k"], 1)
			require.Len(t, f.store["k"][0].Value.Data, size)
			f.retried = nil
			f.mu.Unlock()
			_, err = cl.Delete(ctx, []byte("k"), DeleteOptions{
				Level: linearizableLevel, Context: put.Context, Retried: c.always, OpID: distrib.OpID{2}, Since: 1,
			})
			require.NoError(t, err)
			require.Equal(t, c.always, f.retried[0], "%v", c.nodes)
		}
	}
}

func TestGetPutDelete(t *testing.T) { synctest.Test(t, testGetPutDelete) }

func testGetPutDelete(t *testing.T) {
	f := newFakeCluster(t, 3)
	c := f.open(t, Options{})
	key := []byte("user:1")
	item, err := c.Get(ctx, key, GetOptions{Level: Level{Consistency: All, Strict: true}, Repair: true})
	require.NoError(t, err)
	require.False(t, item.Found())
	_, err = item.Value()
	require.ErrorIs(t, err, ErrNotFound)

	put, err := c.Put(ctx, key, []byte("Ada"), PutOptions{TTL: time.Hour})
	require.NoError(t, err)
	require.Equal(t, 1, put.Siblings)
	require.Zero(t, put.OpID)
	item, err = c.Get(ctx, key, GetOptions{})
	require.NoError(t, err)
	value, err := item.Value()
	require.NoError(t, err)
	require.Equal(t, "Ada", string(value))
	require.Equal(t, "1.7:1", item.Siblings[0].Dot.String())
	require.Positive(t, item.Siblings[0].Value.Expires)
	require.Len(t, item.Answered, 1)

	// A put without a context adds a sibling. A put with the context of both replaces them.
	other, err := c.Put(ctx, key, []byte("Grace"), PutOptions{})
	require.NoError(t, err)
	require.Equal(t, 2, other.Siblings)
	item, err = c.Get(ctx, key, GetOptions{})
	require.NoError(t, err)
	_, err = item.Value()
	require.ErrorIs(t, err, ErrSiblings)
	value, err = item.Resolve(distrib.LastWriteWins)
	require.NoError(t, err)
	require.Equal(t, "Grace", string(value))
	put, err = c.Put(ctx, key, value, PutOptions{Context: item.Context, Level: linearizableLevel})
	require.NoError(t, err)
	require.Equal(t, 1, put.Siblings)

	status, err := c.OpStatus(ctx, key, put.OpID, 1)
	require.NoError(t, err)
	require.Equal(t, Committed, status)
	status, err = c.OpStatus(ctx, key, distrib.OpID{1}, 1)
	require.NoError(t, err)
	require.Equal(t, Aborted, status)

	item, err = c.Get(ctx, key, GetOptions{})
	require.NoError(t, err)
	require.Equal(t, "{1.7:2}", item.Siblings[0].Past.String(), "the write supersedes both siblings")
	deleted, err := c.Delete(ctx, key, DeleteOptions{Context: item.Context})
	require.NoError(t, err)
	require.Zero(t, deleted.Siblings)
	item, err = c.Get(ctx, key, GetOptions{})
	require.NoError(t, err)
	require.False(t, item.Found())
	require.NotEmpty(t, item.Context)
}

// TestConditions is like TestOutcomes, for conditional linearizable writes. A mismatch is final
// only if no other attempt can be applied, or if it was reported for an attempt marked as a retry.
func TestConditions(t *testing.T) {
	for _, c := range []struct {
		name  string
		nodes [3]string
		want  string // the result of a swap if a script mentions one, otherwise of a put
		asked [3]int
	}{
		{"mismatch is not retried", [3]string{"mismatch", "ok", "ok"}, "FAILED MISMATCH", [3]int{1, 0, 0}},
		{"broken stream, then a mismatch aborts both attempts", [3]string{"break", "mismatch", "ok"}, "FAILED MISMATCH", [3]int{1, 1, 0}},
		{"hang, then a mismatch", [3]string{"hang", "mismatch", "ok"}, "FAILED MISMATCH", [3]int{1, 1, 0}},
		{"late mismatch while hedged attempts are pending", [3]string{"600ms|mismatch", "hang", "hang"}, "UNKNOWN TIMEOUT", [3]int{1, 1, 1}},
		{"expired history is not retried", [3]string{"unknown", "expired", "ok"}, "UNKNOWN HISTORY_EXPIRED", [3]int{1, 1, 0}},
		{"swapped", [3]string{"swapped", "unswapped", "unswapped"}, "swapped", [3]int{1, 0, 0}},
		{"not swapped", [3]string{"unswapped", "swapped", "swapped"}, ErrMismatch.Error(), [3]int{1, 0, 0}},
		{"broken stream, then not swapped", [3]string{"break", "unswapped", "swapped"}, ErrMismatch.Error(), [3]int{1, 1, 0}},
		{"broken stream, then swapped", [3]string{"break", "swapped", "unswapped"}, "swapped", [3]int{1, 1, 0}},
		{"not swapped while hedged attempts are pending", [3]string{"600ms|unswapped", "hang", "hang"}, "UNKNOWN TIMEOUT", [3]int{1, 1, 1}},
		{"not swapped, but a hedged attempt swaps", [3]string{"500ms|unswapped", "hang", "100ms|swapped"}, "swapped", [3]int{1, 1, 1}},
	} {
		runSimulated(t, c.name, func(t *testing.T) {
			f := newFakeCluster(t, 3)
			cl := f.open(t, Options{Timeout: time.Second})
			key := []byte("k")
			order := f.order(cl, key)
			f.ignoreGets.Store(true)
			swaps := false
			for i, words := range c.nodes {
				order[i].setScript(words)
				swaps = swaps || strings.Contains(words, "swapped") || strings.Contains(words, "unswapped")
			}
			got := "ok"
			var err error
			if swaps {
				var s *Swap
				if s, err = cl.CompareAndSwap(ctx, key, Expected{Value: []byte("v")}, []byte("w"), SwapOptions{}); err == nil {
					got = "swapped"
					if !s.Swapped {
						got = s.Mismatch.Error()
					}
					require.NotNil(t, s.Current)
				}
			} else {
				_, err = cl.Put(ctx, key, []byte("v"), PutOptions{Level: Level{Consistency: Linearizable}})
			}
			if e := (*Error)(nil); errors.As(err, &e) {
				got = e.Outcome.String() + " " + e.Reason
				require.Equal(t, e.Outcome == Failed, e.OpID == distrib.OpID{}, "the OpID is cleared exactly if the write failed")
				require.NotZero(t, e.Since)
				require.Nil(t, e.Ticket)
			}
			require.Equal(t, c.want, got, "%v", err)
			for i, n := range order {
				require.Len(t, n.requests(), c.asked[i], "node %d: %v", i, err)
			}
			for i, retried := range f.retried {
				require.Equal(t, i > 0, retried, "attempt %d", i)
			}
		})
	}
}

// TestAbortedWriteIsReissued checks that the client reissues an aborted write under a new ID. If
// the caller chose the ID, the client returns ErrAborted instead.
func TestAbortedWriteIsReissued(t *testing.T) { synctest.Test(t, testAbortedWriteIsReissued) }

func testAbortedWriteIsReissued(t *testing.T) {
	f := newFakeCluster(t, 2)
	c := f.open(t, Options{})
	key, linear := []byte("k"), Level{Consistency: Linearizable}
	order := f.order(c, key)
	asked := 0
	for name, write := range map[string]func(op distrib.OpID) error{
		"put": func(op distrib.OpID) error {
			_, err := c.Put(ctx, key, []byte("v"), PutOptions{Level: linear, OpID: op})
			return err
		},
		"batch": func(op distrib.OpID) error {
			return c.BatchPut(ctx, []Write{{Key: key, Options: PutOptions{Level: linear, OpID: op}}})[0].Err
		},
		"delete": func(op distrib.OpID) error {
			_, err := c.Delete(ctx, key, DeleteOptions{Level: linear, OpID: op})
			return err
		},
		"swap": func(op distrib.OpID) error {
			_, err := c.CompareAndSwap(ctx, key, Expected{Value: []byte("v")}, []byte("w"), SwapOptions{OpID: op})
			return err
		},
	} {
		good := "ok"
		if name == "swap" {
			good = "swapped"
		}
		for _, op := range []distrib.OpID{{}, {1}} {
			order[0].setScript("unknown", good)
			order[1].setScript("aborted", good)
			err := write(op)
			if op == (distrib.OpID{}) {
				require.NoError(t, err, name)
				asked += 3
			} else {
				require.ErrorIs(t, err, ErrAborted, name)
				asked += 2
			}
			require.Equal(t, asked, len(order[0].requests())+len(order[1].requests()), name)
		}
	}
}

// TestBatchReissuesInOrder checks that an aborted write is reissued before its key's next write.
func TestBatchReissuesInOrder(t *testing.T) { synctest.Test(t, testBatchReissuesInOrder) }

func testBatchReissuesInOrder(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(t, Options{})
	f.nodes[0].setScript("aborted", "ok")
	key, o := []byte("k"), PutOptions{Level: Level{Consistency: Linearizable}}
	results := c.BatchPut(ctx, []Write{{key, []byte("first"), o}, {key, []byte("second"), o}})
	require.NoError(t, errors.Join(results[0].Err, results[1].Err))
	require.Equal(t, results[1].Put.OpID[:], f.nodes[0].ops[2])

	o.Retried = true
	_, err := c.Put(ctx, key, nil, o)
	require.ErrorContains(t, err, "requires the OpID")
}

// TestDecided checks that the cluster, not the local clock, decides expiry.
func TestDecided(t *testing.T) { synctest.Test(t, testDecided) }

func testDecided(t *testing.T) {
	expired := []distrib.Sibling{{Value: distrib.Value{Data: []byte("v"), Expires: 1}}}
	f := newFakeCluster(t, 1)
	c := f.open(t, Options{})
	f.store["k"] = core.Record{expired[0]}
	for _, level := range []Consistency{Quorum, Linearizable} {
		item, err := c.Get(ctx, []byte("k"), GetOptions{Level: Level{Consistency: level}})
		require.NoError(t, err)
		require.True(t, item.Found())
	}
}

// TestCompareAndSwap checks the error from a node that does not implement the operation.
func TestCompareAndSwap(t *testing.T) { synctest.Test(t, testCompareAndSwap) }

func testCompareAndSwap(t *testing.T) {
	f := newFakeCluster(t, 1)
	f.nodes[0].setScript("unimplemented")
	_, err := f.open(t, Options{}).CompareAndSwap(ctx, []byte("k"), Expected{Value: []byte{}}, []byte("v"), SwapOptions{})
	require.ErrorIs(t, err, ErrUnimplemented)
}

func TestInvalid(t *testing.T) { synctest.Test(t, testInvalid) }

func testInvalid(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(t, Options{})
	long := make([]byte, distrib.MaxKeyBytes+1)
	for name, do := range map[string]func() error{
		"an empty key": func() error {
			_, err := c.Get(ctx, nil, GetOptions{})
			return err
		},
		"a long key": func() error {
			_, err := c.Put(ctx, long, nil, PutOptions{})
			return err
		},
		"a large value": func() error {
			_, err := c.Put(ctx, []byte("k"), make([]byte, distrib.MaxValueBytes+1), PutOptions{})
			return err
		},
		"a negative W": func() error {
			_, err := c.Delete(ctx, []byte("k"), DeleteOptions{Level: Level{Nodes: -1}})
			return err
		},
		"an unknown consistency": func() error {
			_, err := c.Get(ctx, []byte("k"), GetOptions{Level: Level{Consistency: 9}})
			return err
		},
		"a negative TTL": func() error {
			_, err := c.Put(ctx, []byte("k"), nil, PutOptions{TTL: -1})
			return err
		},
		"a zero operation ID": func() error {
			_, err := c.OpStatus(ctx, []byte("k"), distrib.OpID{}, 1)
			return err
		},
		"a status query without Since": func() error {
			_, err := c.OpStatus(ctx, []byte("k"), distrib.OpID{1}, 0)
			return err
		},
		"a retry without Since": func() error {
			_, err := c.PutIfAbsent(ctx, []byte("k"), nil, SwapOptions{OpID: distrib.OpID{1}, Retried: true})
			return err
		},
		"an eventual write with an operation ID": func() error {
			_, err := c.Put(ctx, []byte("k"), nil, PutOptions{OpID: distrib.OpID{1}})
			return err
		},
		"an eventual write with Retried": func() error {
			_, err := c.Delete(ctx, []byte("k"), DeleteOptions{Retried: true})
			return err
		},
		"a linearizable write with a ticket": func() error {
			_, err := c.Put(ctx, []byte("k"), nil, PutOptions{Level: linearizableLevel, Ticket: []byte("t")})
			return err
		},
		"a node count with linearizable": func() error {
			_, err := c.Get(ctx, []byte("k"), GetOptions{Level: Level{Consistency: Linearizable, Nodes: 2}})
			return err
		},
		"a delete with a TTL": func() error {
			_, err := c.DeleteIf(ctx, []byte("k"), Expected{Absent: true}, SwapOptions{TTL: time.Second})
			return err
		},
		"a swap with a negative TTL": func() error {
			_, err := c.PutIfAbsent(ctx, []byte("k"), nil, SwapOptions{TTL: -1})
			return err
		},
		"a swap of an empty key": func() error {
			_, err := c.CompareAndSwap(ctx, nil, Expected{Absent: true}, nil, SwapOptions{})
			return err
		},
	} {
		err := do()
		require.ErrorIs(t, err, ErrInvalid, name)
		var e *Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, Failed, e.Outcome, name)
	}
	require.Empty(t, f.nodes[0].requests())
	require.Empty(t, f.steps)
}

// A hung node receives one operation. After that it receives only probes, until it answers one.
func TestSuspect(t *testing.T) { synctest.Test(t, testSuspect) }

func testSuspect(t *testing.T) {
	f := newFakeCluster(t, 3)
	c := f.open(t, Options{})
	key := []byte("k")
	order := f.order(c, key)
	order[0].setScript("hang")
	for range 100 {
		_, err := c.Put(ctx, key, nil, PutOptions{})
		require.NoError(t, err)
	}
	puts := 0
	for _, what := range order[0].requests() {
		if strings.HasPrefix(what, "put") {
			puts++
		}
	}
	require.Equal(t, 1, puts)
	require.Equal(t, int32(1), c.suspects.Load())
	order[0].breakStreams() // discards the unanswered probe
	order[0].setScript("ok")
	require.Eventually(t, func() bool {
		put, err := c.Put(ctx, key, nil, PutOptions{})
		require.NoError(t, err)
		return put.Acknowledged[0].Node == order[0].name
	}, 10*time.Second, time.Millisecond)
	require.Zero(t, c.suspects.Load())
}

// The client avoids a node that keeps becoming suspect for longer each time, and forgives it later.
func TestPenalty(t *testing.T) { synctest.Test(t, testPenalty) }

func testPenalty(t *testing.T) {
	c := newFakeCluster(t, 3).open(t, Options{})
	var candidates [maxCandidates]*node
	c.view.Load().candidates(c, []byte("k"), false, 0, &candidates)
	n := candidates[0]
	suspicion := func() time.Duration {
		time.Sleep(time.Millisecond)
		began := time.Now()
		n.markSuspect()
		for n.onSuccess(); n.suspect.Load(); n.onSuccess() {
			time.Sleep(10 * time.Millisecond)
		}
		return time.Since(began)
	}
	for _, want := range []time.Duration{0, minPenalty, 2 * minPenalty, 4 * minPenalty} {
		require.Equal(t, want, suspicion())
	}
	time.Sleep(penaltyWindow)
	require.Zero(t, suspicion())
}

// Cancelling the context ends the operation. The outcome depends on whether the request was sent.
func TestContextEnds(t *testing.T) { synctest.Test(t, testContextEnds) }

func testContextEnds(t *testing.T) {
	f := newFakeCluster(t, 3)
	c := f.open(t, Options{})
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	_, err := c.Put(cancelled, []byte("k"), nil, PutOptions{})
	var e *Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, Failed, e.Outcome)
	require.ErrorIs(t, err, context.Canceled)

	for _, n := range f.nodes {
		n.setScript("hang")
	}
	cancelled, cancel = context.WithCancel(ctx)
	go func() {
		for len(f.order(c, []byte("k"))[0].requests()) == 0 {
			time.Sleep(time.Millisecond)
		}
		cancel()
	}()
	_, err = c.Put(cancelled, []byte("k"), nil, PutOptions{})
	require.ErrorAs(t, err, &e)
	require.Equal(t, Unknown, e.Outcome)
	require.ErrorIs(t, err, context.Canceled)
	require.Equal(t, "k@1", string(e.Ticket))
	require.Contains(t, e.Suggestion, "ticket")

	// Close also ends pending operations.
	ended := make(chan error)
	go func() {
		_, err := c.Put(ctx, []byte("k"), nil, PutOptions{})
		ended <- err
	}()
	for len(f.order(c, []byte("k"))[0].requests()) < 2 && len(f.order(c, []byte("k"))[1].requests()) < 1 {
		time.Sleep(time.Millisecond)
	}
	c.Close()
	require.ErrorAs(t, <-ended, &e)
	require.Equal(t, Unknown, e.Outcome)
}

// Values up to the maximum size can be written and read back.
func TestLargeValues(t *testing.T) { synctest.Test(t, testLargeValues) }

func testLargeValues(t *testing.T) {
	f := newFakeCluster(t, 3)
	c := f.open(t, Options{Timeout: time.Minute})
	value := make([]byte, distrib.MaxValueBytes)
	for i := range value {
		value[i] = byte(i * 7)
	}
	for _, size := range []int{0, 1, maxBatchedRequestBytes - 100, maxBatchedRequestBytes, maxBatchedRequestBytes + 1, len(value)} {
		key := fmt.Appendf(nil, "k%d", size)
		_, err := c.Put(ctx, key, value[:size], PutOptions{})
		require.NoError(t, err)
		item, err := c.Get(ctx, key, GetOptions{})
		require.NoError(t, err)
		got, err := item.Value()
		require.NoError(t, err)
		require.True(t, string(value[:size]) == string(got), "%d bytes", size)
	}
}

// If a node goes completely silent, the client hedges long before the hedge delay has passed. The
// early hedge costs a retry token, whereas a hedge after the full delay would have been free.
func TestSilentNodeIsHedgedEarly(t *testing.T) { synctest.Test(t, testSilentNodeIsHedgedEarly) }

func testSilentNodeIsHedgedEarly(t *testing.T) {
	f := newFakeCluster(t, 3)
	c := f.open(t, Options{})
	key := []byte("k")
	order := f.order(c, key)
	_, err := c.Put(ctx, key, nil, PutOptions{})
	require.NoError(t, err)
	n := c.view.Load().nodes[c.view.Load().ring.Replicas(ring.TokenOf(key))[0]]
	for range 2 * hedgeWindow {
		n.hedge.record(time.Second)
		n.silence.record(time.Millisecond)
	}
	order[0].setScript("hang")
	put, err := c.Put(ctx, key, nil, PutOptions{})
	require.NoError(t, err)
	require.Equal(t, order[1].name, put.Acknowledged[0].Node)
	tokens := int64(0)
	for c.retries.Take() {
		tokens++
	}
	require.Equal(t, c.retries.Burst-1, tokens)
	require.True(t, n.suspect.Load())
}
