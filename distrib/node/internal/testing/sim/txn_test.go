package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	protocol "github.com/cambiumdb/cambium/distrib/internal/model/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/txn"
)

// newTxnScript returns a cluster of five nodes whose history does not follow its keys.
func newTxnScript(t *testing.T, keys int) *script {
	s := newScript(t, core.SyncNow)
	s.unobserved, s.keys, s.tokens = true, nil, nil
	for i := range keys {
		s.keys = append(s.keys, fmt.Appendf(nil, "account%d", i))
		s.tokens = append(s.tokens, ring.TokenOf(s.keys[i]))
	}
	slices.SortFunc(s.tokens, ring.Token.Compare)
	return s
}

func (s *script) hasOpenTransactions() bool {
	return slices.ContainsFunc(s.nodes, func(n *node) bool { return n.process != nil && n.process.hasOpenTransaction() })
}

// start sends a request to a node, with the default timeout.
func (s *script) start(via *node, q *api.SessionRequest, done func(*api.SessionResponse)) {
	s.startWithTimeout(via, q, 5*time.Second, done)
}

func (s *script) startWithTimeout(via *node, q *api.SessionRequest, timeout time.Duration, done func(*api.SessionResponse)) {
	p := via.process
	p.after(0, func() {
		cancel := p.Service.Start(&deadlineContext{context.Background(), p, p.monotonic().Add(timeout)}, q, done)
		p.after(timeout, func() { cancel(context.DeadlineExceeded) })
	})
}

// call returns the response to a request, which must succeed.
func (s *script) call(via *node, q *api.SessionRequest) (response *api.SessionResponse) {
	s.start(via, q, func(r *api.SessionResponse) { response = r })
	s.until("the request ends", func() bool { return response != nil })
	require.Nil(s.t, response.GetFailure())
	return response
}

// txnRequest returns a transaction that writes value to all keys, or reads them if it is empty.
func txnRequest(value string, keys ...[]byte) *api.SessionRequest {
	q := &api.TxnRequest{}
	for _, key := range keys {
		q.Items = append(q.Items, &api.TxnItem{Key: key})
		if value != "" {
			q.Items[len(q.Items)-1].Write = &api.TxnItem_Value{Value: []byte(value)}
		}
	}
	return &api.SessionRequest{Op: &api.SessionRequest_Txn{Txn: q}}
}

func putRequest(key []byte) *api.SessionRequest {
	return &api.SessionRequest{Op: &api.SessionRequest_Put{Put: &api.PutRequest{Key: key, Value: []byte("put"), Level: levelLinearizable}}}
}

// TestDeadCoordinator kills or freezes a coordinator at each moment of its transaction. It is also
// the first owner of a key and of the slot, so all three fail over.
func TestDeadCoordinator(t *testing.T) {
	for _, touched := range []bool{true, false} {
		outcomes := map[string]int{}
		for delay := time.Duration(0); delay < 20*time.Millisecond; delay += time.Millisecond {
			s := newTxnScript(t, 3)
			coordinator, other := s.owners(s.keys[0])[0], s.owners(s.keys[0])[1]
			s.call(coordinator, txnRequest("old", s.keys...))
			q := txnRequest("new", s.keys...)
			write := putRequest
			if delay/time.Millisecond%4 >= 2 {
				q.GetTxn().Turn = 1 // transactions wait longest for the oldest one
				write = func(key []byte) *api.SessionRequest { return txnRequest("put", key) }
			}
			s.start(coordinator, q, func(*api.SessionResponse) {})
			s.run(s.now + delay)
			stopped := s.now
			if delay/time.Millisecond%2 == 0 {
				coordinator.kill(0)
			} else {
				s.pauseNode(coordinator, time.Hour)
			}
			isHeld := func(key []byte) bool {
				return slices.ContainsFunc(s.owners(key), func(n *node) bool { return n != coordinator && registerOn(n.store, key).Value.Intent != nil })
			}
			s.run(s.now + 5*time.Millisecond)
			held := slices.ContainsFunc(s.keys, isHeld)
			if touched {
				s.call(other, write(s.keys[0]))
				s.call(other, write(s.keys[1]))
				require.Less(t, s.now-stopped, 3*time.Second, "stopped after %v", delay)
			}
			for end := stopped + time.Minute; slices.ContainsFunc(s.keys, isHeld); s.run(s.now + time.Second) {
				require.Less(t, s.now, end, "an intent remains, stopped after %v", delay)
			}
			var values []string
			for _, r := range s.call(other, txnRequest("", s.keys...)).GetTxn().GetResults() {
				values = append(values, string(r.Current.Siblings[0].Value))
			}
			want := []string{values[2], values[2], values[2]}
			if touched {
				want[0], want[1] = "put", "put"
			}
			require.Equal(t, want, values, "stopped after %v", delay)
			if held {
				outcomes[values[2]]++
			}
			s.killAll()
		}
		require.Len(t, outcomes, 2, "the test must leave both a committed and an open transaction behind")
	}
}

// startSlow starts a transaction on one key, each of whose attempts takes ten sweeps. The result
// changes when it ends.
func (s *script) startSlow(via *node, key []byte, turn uint64, timeout time.Duration) *error {
	sc := scheduler{via.process}
	ctx, cancel := sc.WithTimeout(context.Background(), timeout)
	s.t.Cleanup(cancel)
	q := &txn.Request{Keys: []protocol.Key{{Stored: key, MayWrite: true}}, Turn: turn}
	q.Decide = func([]protocol.Read) ([]protocol.Write, error) {
		return []protocol.Write{{Key: 0}}, sched.Sleep(ctx, sc, 10*txn.SweepInterval)
	}
	err := errors.New("the transaction has not ended")
	sc.p.after(0, func() { sc.Go(func() { _, err = sc.p.Txn.Run(ctx, q) }) })
	return &err
}

// An attempt outlasts many sweeps, as one with large values does on a slow link.
func TestSlowTransactionCommits(t *testing.T) {
	for _, event := range []string{"none", "the slot has a commit record", "the coordinator misses pings"} {
		t.Run(event, func(t *testing.T) {
			s := newTxnScript(t, 2)
			coordinator, end := s.nodes[0], s.now+time.Minute+time.Second
			if event == "the slot has a commit record" {
				s.call(coordinator, txnRequest("quick", s.keys[1]))
			}
			err := s.startSlow(coordinator, s.keys[0], 0, time.Minute)
			if event == "the coordinator misses pings" {
				for range 2 {
					s.run(s.now + 3*txn.SweepInterval)
					s.pauseNode(coordinator, 8*time.Second)
					s.run(s.now + 8*time.Second)
				}
			}
			s.run(end)
			require.NoError(t, *err)
			s.until("the slot is retired", func() bool { return !s.hasOpenTransactions() })
		})
	}
}

// A later attempt with the same turn, in the same slot, does not protect an intent from sweeps.
func TestSweepEndsIntentOfEarlierAttempt(t *testing.T) {
	s := newTxnScript(t, 2)
	q := txnRequest("", s.keys[0])
	q.GetTxn().KeepKeys, q.GetTxn().Turn = true, 1
	err := s.startSlow(s.nodes[0], s.keys[1], s.call(s.nodes[0], q).GetTxn().GetTurn(), time.Minute)
	isHeld := func(n *node) bool { return registerOn(n.store, s.keys[0]).Value.Intent != nil }
	require.True(t, slices.ContainsFunc(s.owners(s.keys[0]), isHeld))
	s.run(s.now + 3*txn.SweepInterval)
	require.False(t, slices.ContainsFunc(s.owners(s.keys[0]), isHeld))
	s.run(s.now + time.Minute)
	require.NoError(t, *err)
}

// An attempt that has failed leaves an intent, and the next attempt has the same slot version. The
// sweep of that intent aborts the next attempt too, but must not abort its retry.
func TestSlowTransactionAfterFailedAttempt(t *testing.T) {
	s := newTxnScript(t, 40)
	coordinator := s.nodes[0]
	s.call(coordinator, txnRequest("old", s.keys...))
	key := s.keys[slices.IndexFunc(s.keys, func(key []byte) bool { return !slices.Contains(s.owners(key), coordinator) })]
	stale := s.owners(key)[2]
	setCut := func(isCut bool) {
		for _, n := range s.nodes {
			s.cut[n.id][stale.id] = isCut && n != stale
		}
	}
	q := &txn.Request{Keys: []protocol.Key{{Stored: key, MayWrite: true}}}
	q.Reserve = func(int) bool {
		_ = sched.Sleep(context.Background(), scheduler{coordinator.process}, 100*time.Millisecond)
		setCut(true) // the replica misses the release
		return false
	}
	var err error
	sc := scheduler{coordinator.process}
	sc.p.after(0, func() { sc.Go(func() { _, err = sc.p.Txn.Run(context.Background(), q) }) })
	s.until("the attempt fails", func() bool { return err != nil })
	require.NotNil(t, registerOn(stale.store, key).Value.Intent)
	slow := s.startSlow(coordinator, []byte("other"), 0, 2*time.Minute)
	s.run(s.now + time.Second)
	setCut(false)
	s.run(s.now + 2*time.Minute)
	require.NoError(t, *slow)
}

// A client hedges a transaction whose attempts take longer than any grace period. The copies must
// not keep aborting each other.
func TestHedgedSlowTransactionCommits(t *testing.T) {
	const attemptTime = 3 * time.Second
	for variant := range 8 {
		hasTurn := variant%2 == 1
		original := variant / 2 // the index of the only copy that is not a retry, if there is one
		s := newTxnScript(t, 2)
		began := s.nodes[0].process.monotonic()
		var results []txn.Result
		for i, n := range s.nodes[:3] {
			sc := scheduler{n.process}
			ctx, cancel := sc.WithTimeout(context.Background(), 6*attemptTime)
			defer cancel()
			q := &txn.Request{Keys: []protocol.Key{{Stored: s.keys[0], MayWrite: true}, {Stored: s.keys[1], MayWrite: true}}}
			q.ID, q.Since, q.Retried = distrib.OpID{1}, distrib.TimestampOf(began), i != original
			if hasTurn {
				q.Turn = uint64(began.UnixNano())
			}
			q.Decide = func([]protocol.Read) ([]protocol.Write, error) {
				return []protocol.Write{{Key: 0}, {Key: 1}}, sched.Sleep(ctx, sc, attemptTime)
			}
			n.process.after(time.Duration(i)*300*time.Millisecond, func() {
				sc.Go(func() {
					if r, err := n.process.Txn.Run(ctx, q); assert.NoError(t, err, "variant %d, copy %d", variant, i) {
						results = append(results, r)
					}
				})
			})
		}
		s.run(s.now + 7*attemptTime)
		require.Len(t, results, 3)
		require.Len(t, slices.DeleteFunc(results, func(r txn.Result) bool { return r.AlreadyApplied }), 1)
		s.killAll()
	}
}

// An old transaction keeps its keys beyond the grace period only while it runs, and only against
// other transactions.
func TestEndOfExtendedGracePeriod(t *testing.T) {
	for _, event := range []string{"freeze", "restart", "put", "keep"} {
		s := newTxnScript(t, 1)
		proposer, coordinator := s.owners(s.keys[0])[0], s.owners(s.keys[0])[1]
		sc := scheduler{coordinator.process}
		q := &txn.Request{Keys: []protocol.Key{{Stored: s.keys[0], MayWrite: true}}, Turn: 1}
		q.Keeps = func(int) bool { return true }
		decideTime := time.Hour
		if event == "keep" {
			decideTime = 4 * time.Second
		}
		q.Decide = func([]protocol.Read) ([]protocol.Write, error) {
			return nil, sched.Sleep(context.Background(), sc, decideTime)
		}
		sc.p.after(0, func() { sc.Go(func() { _, _ = sc.p.Txn.Run(context.Background(), q) }) })
		s.run(s.now + time.Second)
		var response *api.SessionResponse
		s.startWithTimeout(proposer, txnRequest("v", s.keys...), time.Minute, func(r *api.SessionResponse) { response = r })
		s.run(s.now + 3*time.Second)
		require.Nil(t, response, event)
		began := s.now
		switch event {
		case "freeze":
			s.pauseNode(coordinator, time.Hour)
		case "restart":
			coordinator.kill(0)
			coordinator.start()
		case "put":
			s.call(proposer, putRequest(s.keys[0]))
		}
		s.until("the younger transaction ends", func() bool { return response != nil })
		require.Nil(t, response.GetFailure(), event)
		require.Less(t, s.now-began, 3*time.Second, event)
		s.killAll()
	}
}

// TestContendedKeys runs transactions in a cycle of keys, so that they would deadlock, beside
// snapshots and puts. Every client must get its share, without errors.
func TestContendedKeys(t *testing.T) {
	s := newTxnScript(t, 5)
	var requests []*api.SessionRequest
	for i := range 15 {
		requests = append(requests, txnRequest("v", s.keys[i%5], s.keys[(i+1+i/5)%5]))
	}
	requests = append(requests, txnRequest("v", s.keys...), txnRequest("", s.keys...), putRequest(s.keys[0]))
	counts, end := make([]int, len(requests)), s.now+5*time.Second
	for i, q := range requests {
		var loop func()
		loop = func() {
			s.start(s.nodes[i%len(s.nodes)], q, func(r *api.SessionResponse) {
				require.Nil(t, r.GetFailure(), "client %d", i)
				counts[i]++
				if s.now < end {
					loop()
				}
			})
		}
		loop()
	}
	s.run(end + 5*time.Second)
	require.Greater(t, slices.Min(counts[:16]), slices.Max(counts[:16])/2, "%v", counts)
	require.Greater(t, counts[16], slices.Max(counts[:16])/3, "the snapshot: %v", counts)
	require.Greater(t, counts[17], 2*slices.Max(counts[:16]), "the put waits for only one holder: %v", counts)
}

// TestPutsBesideFailingTransactions has slow disks, an owner that is cut off, and transactions that
// often time out. Their retries and releases must not keep overtaking the puts.
func TestPutsBesideFailingTransactions(t *testing.T) {
	const maxGraceAndWrite = 2 * time.Second // in simulated time
	for _, lossRate := range []int{0, 30} {
		s := newTxnScript(t, 3)
		s.maxSyncTime, s.maxDelay, s.lossRate, s.healing = 200*time.Millisecond, 30*time.Millisecond, lossRate, false
		cutOff := s.owners(s.keys[0])[2]
		others := slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return n == cutOff })
		for _, n := range others {
			s.cut[cutOff.id][n.id] = true
		}
		for i := range 12 {
			var loop func(*api.SessionResponse)
			loop = func(*api.SessionResponse) {
				timeout := s.upTo(150*time.Millisecond, time.Second, 3*time.Second, 5*time.Second)
				s.startWithTimeout(others[i%len(others)], txnRequest("v", s.keys[0], s.keys[1+i%2]), timeout, loop)
			}
			loop(nil)
		}
		var latencies []time.Duration
		for i := range 60 {
			s.run(s.now + s.between(0, 300*time.Millisecond))
			began := s.now
			s.start(others[i%len(others)], putRequest(s.keys[0]), func(*api.SessionResponse) { latencies = append(latencies, s.now-began) })
			s.until("the put ends", func() bool { return len(latencies) > i })
		}
		slices.Sort(latencies)
		require.Less(t, latencies[30], maxGraceAndWrite, "loss rate %d: %v", lossRate, latencies)
		require.Less(t, latencies[54], 2*maxGraceAndWrite, "loss rate %d: %v", lossRate, latencies)
	}
}

// A held key needs the slot of its transaction, but a quorum read does not.
func TestUnavailableSlot(t *testing.T) {
	s := newTxnScript(t, 40)
	coordinator := s.nodes[0]
	s.call(coordinator, txnRequest("old", s.keys...))
	q := txnRequest("", s.keys...)
	q.GetTxn().KeepKeys, q.GetTxn().Turn = true, 1
	require.NotZero(t, s.call(coordinator, q).GetTxn().GetTurn())
	var intent *register.Intent
	for _, n := range s.owners(s.keys[0]) {
		intent = cmp.Or(intent, registerOn(n.store, s.keys[0]).Value.Intent)
	}
	down := s.owners(core.SlotKey(intent.Attempt))[:2]
	key := s.keys[slices.IndexFunc(s.keys, func(key []byte) bool {
		return !slices.Contains(s.owners(key), down[0]) || !slices.Contains(s.owners(key), down[1])
	})]
	via := s.owners(key)[slices.IndexFunc(s.owners(key), func(n *node) bool { return !slices.Contains(down, n) })]
	for _, n := range down {
		n.kill(0)
	}
	get := &api.GetRequest{Key: key, Level: &api.Level{Strict: true}}
	require.Equal(t, "old", string(s.call(via, &api.SessionRequest{Op: &api.SessionRequest_Get{Get: get}}).GetGet().Siblings[0].Value))
	var failure *api.Failure
	s.start(via, putRequest(key), func(r *api.SessionResponse) { failure = r.GetFailure() })
	s.until("the put fails", func() bool { return failure != nil })
	require.Equal(t, api.Failure_FAILED, failure.Outcome)
	require.Contains(t, failure.Message, "a transaction that holds the key")
	down[0].start()
	s.run(s.now + 10*time.Second)
	s.call(via, putRequest(key))
}

// repeat sends a request again and again, whatever its result, until the node stops.
func (s *script) repeat(via *node, q *api.SessionRequest, pause time.Duration) {
	if via.process != nil {
		s.start(via, q, func(*api.SessionResponse) { s.after(pause, func() { s.repeat(via, q, pause) }) })
	}
}

// The intents that a dead coordinator has queued for a key must not hold it one after another.
func TestDeadCoordinatorOfManyClients(t *testing.T) {
	for _, freeze := range []bool{false, true} {
		s := newTxnScript(t, 1)
		owners := s.owners(s.keys[0])
		for range 100 {
			s.repeat(owners[1], txnRequest("v", s.keys...), 0)
		}
		s.run(s.now + 500*time.Millisecond)
		if freeze {
			s.pauseNode(owners[1], time.Hour)
		} else {
			owners[1].kill(0)
		}
		stopped := s.now
		for _, key := range slices.Concat(s.keys, s.keys) {
			s.call(owners[0], putRequest(key))
		}
		require.Less(t, s.now-stopped, 3*time.Second)
		s.killAll()
	}
}

// deleteAll deletes the keys. A delete may fail together with an intent in its round, and is
// repeated.
func (s *script) deleteAll(via *node, keys [][]byte) {
	for _, key := range keys {
		var response *api.SessionResponse
		for attempt := 0; response.GetPut() == nil; attempt++ {
			require.Less(s.t, attempt, 10, "%v", response)
			response = nil
			q := &api.DeleteRequest{Key: key, Level: levelLinearizable}
			s.start(via, &api.SessionRequest{Op: &api.SessionRequest_Delete{Delete: q}}, func(r *api.SessionResponse) { response = r })
			s.until("the delete ends", func() bool { return response != nil })
		}
	}
}

// The disks of all nodes, or of all others, fill up at each moment of a transaction, while further
// transactions wait for its keys. It must end all the same, and its keys must be deletable.
func TestDisksFillDuringTransaction(t *testing.T) {
	for delay := time.Duration(0); delay < 16*time.Millisecond; delay += time.Millisecond / 2 {
		s := newTxnScript(t, 2)
		via := s.owners(s.keys[0])[0]
		s.call(via, txnRequest("old", s.keys...))
		var first *api.SessionResponse
		s.start(via, txnRequest("new", s.keys...), func(r *api.SessionResponse) { first = r })
		s.run(s.now + delay)
		for _, n := range s.nodes {
			if n != via || delay%time.Millisecond != 0 {
				n.space = reserveOnly
			}
		}
		for range 8 {
			s.repeat(via, txnRequest("later", s.keys...), time.Millisecond)
		}
		s.until("the transaction ends", func() bool { return first != nil })
		require.NotEqual(t, api.Failure_UNKNOWN, first.GetFailure().GetOutcome(), "full after %v", delay)
		s.deleteAll(via, s.keys)
		s.killAll()
	}
}

// One owner's disk fills up and another one hangs, just after a transaction has stored its intents.
func TestTransactionEndsBesideHungDisk(t *testing.T) {
	for _, delay := range []time.Duration{2 * time.Millisecond, 4 * time.Millisecond, 6 * time.Millisecond} {
		s := newTxnScript(t, 2)
		owners := s.owners(s.keys[0])
		s.call(owners[0], txnRequest("old", s.keys...))
		s.run(s.now + time.Second)
		var response *api.SessionResponse
		s.start(owners[0], txnRequest("new", s.keys...), func(r *api.SessionResponse) { response = r })
		s.run(s.now + delay)
		owners[1].space, owners[2].hungUntil = reserveOnly, s.now+time.Minute
		s.until("the transaction ends", func() bool { return response != nil })
		require.True(t, response.GetTxn().GetApplied(), "after %v: %v", delay, response)
		s.killAll()
	}
}

// Full disks store no values of new transactions, whether or not the other nodes are a majority.
func TestTransactionsSpareReserves(t *testing.T) {
	for _, full := range []int{1, 2} {
		for first := range 3 {
			s := newTxnScript(t, 2)
			owners := s.owners(s.keys[0])
			s.call(owners[0], txnRequest("old", s.keys...))
			s.run(s.now + time.Second)
			for i := range full {
				owners[(first+i)%3].space = reserveOnly
			}
			for _, via := range owners {
				var response *api.SessionResponse
				s.start(via, txnRequest("new", s.keys...), func(r *api.SessionResponse) { response = r })
				s.until("the transaction ends", func() bool { return response != nil })
				require.Equal(t, full == 1, response.GetTxn().GetApplied(), "%d full: %v", full, response)
			}
			s.run(s.now + time.Second)
			for _, key := range s.keys {
				record, err := owners[first].process.Data.Read(key)
				require.NoError(t, err)
				require.Equal(t, "old", string(record[0].Value.Data))
			}
			s.killAll()
		}
	}
}

// Waiting transactions count the key's record, and must leave the memory to end the holder's
// intent.
func TestContendedLargeValue(t *testing.T) {
	s := newTxnScript(t, 2)
	via := s.owners(s.keys[0])[0]
	for _, n := range s.nodes {
		n.process.Linear.MaxBytes = 2 << 20
	}
	q, done := txnRequest(strings.Repeat("v", 100<<10), s.keys...), 0
	s.call(via, q)
	var onResponse func(*api.SessionResponse)
	onResponse = func(r *api.SessionResponse) {
		if r.GetFailure().GetReason() == api.ReasonOverloaded {
			s.after(20*time.Millisecond, func() { s.start(via, q, onResponse) })
			return
		}
		require.Empty(t, r.GetFailure().GetMessage(), "after %d", done)
		done++
	}
	for range 30 {
		s.start(via, q, onResponse)
	}
	s.until("all transactions end", func() bool { return done == 30 })
}

// A read-modify-write loop that keeps its keys must succeed beside clients that overwrite them
// without a pause.
func TestKeptKeysPrecedePuts(t *testing.T) {
	s := newTxnScript(t, 2)
	for _, n := range s.nodes {
		s.repeat(n, putRequest(s.keys[0]), 0)
	}
	s.run(s.now + 100*time.Millisecond)
	read := txnRequest("", s.keys...)
	read.GetTxn().KeepKeys = true
	r := s.call(s.nodes[0], read).GetTxn()
	for attempt := 1; attempt == 1 || !r.Applied; attempt++ {
		require.LessOrEqual(t, attempt, 2)
		q := txnRequest("new", s.keys...)
		q.GetTxn().KeepKeys, q.GetTxn().Turn = true, r.Turn
		for i, item := range q.GetTxn().Items {
			item.Expect = &api.TxnItem_ExpectContext{ExpectContext: r.Results[i].Current.Context}
		}
		r = s.call(s.nodes[0], q).GetTxn()
	}
}
