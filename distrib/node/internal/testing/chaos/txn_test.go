package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// listStore is a txnStore that also has lists. It returns a list as its elements, each followed by
// a space.
type listStore interface {
	txnStore
	appendToAll(keys []string, element string) check.Outcome
	readLists(keys []string) ([]string, error)
}

func (s *grpcStore) appendToAll(keys []string, element string) check.Outcome {
	return s.update(keys, func(lists []string) []string { return []string{lists[0] + element + " ", lists[1] + element + " "} })
}

func (s *grpcStore) readLists(keys []string) ([]string, error) { return s.snapshot(keys) }

// twoLists appends each element to two lists. Every snapshot must find them equal, and must extend
// the earlier snapshots. An element must occur once if it was acknowledged, and never if it failed.
type twoLists struct {
	txnLog
	outcomes map[string]check.Outcome
	longest  string // the longest list that a snapshot has returned
	latest   string // the element that was acknowledged last
}

func (w *twoLists) step(s listStore) {
	element := strconv.FormatInt(w.issued.Add(1), 36)
	outcome := s.appendToAll(w.keys("a", "b"), element)
	w.mu.Lock()
	w.outcomes[element] = outcome
	if outcome == check.OK {
		w.commits.Add(1)
		w.latest = element
	}
	w.mu.Unlock()
	_ = w.read(s.readLists) // a snapshot may fail during a fault
}

// read takes a snapshot and checks it.
func (w *twoLists) read(readLists func([]string) ([]string, error)) error {
	w.mu.Lock()
	before, acknowledged := w.longest, w.latest
	w.mu.Unlock()
	lists, err := readLists(w.keys("a", "b"))
	if err != nil {
		return err
	}
	w.snapshots.Add(1)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch list := lists[0]; {
	case list != lists[1]:
		w.violate("the lists differ: %q", lists)
	case !strings.HasPrefix(list, before), acknowledged != "" && !strings.Contains(" "+list, " "+acknowledged+" "):
		w.violate("%q is stale: it must extend %q and contain %q", list, before, acknowledged)
	case strings.HasPrefix(list, w.longest):
		w.longest = list
	case !strings.HasPrefix(w.longest, list):
		w.violate("the snapshots %q and %q have diverged", list, w.longest)
	}
	return nil
}

func (w *twoLists) verify(s listStore) error {
	err := w.read(func(keys []string) ([]string, error) { return finalSnapshot(s.readLists, keys) })
	w.mu.Lock()
	defer w.mu.Unlock()
	counts := map[string]int{}
	for element := range strings.FieldsSeq(w.longest) {
		counts[element]++
	}
	for element, outcome := range w.outcomes {
		if n := counts[element]; n > 1 || (n == 0 && outcome == check.OK) || (n == 1 && outcome == check.Failed) {
			w.violate("%q has the outcome %s, and occurs %d times", element, outcome, n)
		}
	}
	return err
}

// skewedPair reads two numbers, and sets one of them to their maximum plus one. Two transactions
// that write different keys after the same read, which is write skew, would write the same number.
type skewedPair struct {
	txnLog
	written map[int]bool
}

func (w *skewedPair) step(s txnStore, side int) {
	var number int
	outcome := s.update(w.keys("x", "y"), func(values []string) []string {
		number = max(numberOf(values[0]), numberOf(values[1])) + 1
		writes := make([]string, 2)
		writes[side] = strconv.Itoa(number)
		return writes
	})
	values, err := s.snapshot(w.keys("x", "y"))
	w.mu.Lock()
	defer w.mu.Unlock()
	if outcome == check.OK {
		if w.written[number] {
			w.violate("two transactions have written %d", number)
		}
		w.written[number] = true
		w.commits.Add(1)
	}
	if err != nil {
		return
	}
	w.snapshots.Add(1)
	if (values[0] != "" && values[0] == values[1]) || (outcome == check.OK && numberOf(values[side]) < number) {
		w.violate("a snapshot has found %q, after a write of %d to key %d with the outcome %s", values, number, side, outcome)
	}
}

// txnWorkloads are the three workloads on one protocol.
type txnWorkloads struct {
	stores []listStore // one for each client of a workload
	bank   bank
	lists  twoLists
	pair   skewedPair
}

func newTxnWorkloads(protocol string, stores ...listStore) *txnWorkloads {
	return &txnWorkloads{
		stores: stores,
		bank:   bank{name: protocol + "-account"},
		lists:  twoLists{name: protocol + "-list", outcomes: map[string]check.Outcome{}},
		pair:   skewedPair{name: protocol + "-pair", written: map[int]bool{}},
	}
}

func (w *txnWorkloads) logs() []*txnLog {
	return []*txnLog{&w.bank.txnLog, &w.lists.txnLog, &w.pair.txnLog}
}

func (w *txnWorkloads) start(ctx context.Context, clients *sync.WaitGroup, o Options) {
	for i, s := range w.stores {
		random := rand.New(rand.NewPCG(o.Seed, uint64(i)))
		for _, step := range []func(){func() { w.bank.step(s, random) }, func() { w.lists.step(s) }, func() { w.pair.step(s, i%2) }} {
			clients.Go(func() {
				for ; ctx.Err() == nil; time.Sleep(o.ThinkTime) {
					step()
				}
			})
		}
	}
}

func (w *txnWorkloads) verify() error {
	return errors.Join(w.bank.verify(w.stores[0]), w.lists.verify(w.stores[0]))
}

// TestTransactions runs transfers, appends to two lists and a test for write skew, each over gRPC
// and over the Redis protocol. Meanwhile nodes are killed, paused and partitioned, and one joins.
// Every workload must make progress after each of these events.
func TestTransactions(t *testing.T) {
	o := options(t, 3, 10, 5)
	o.Clients, o.ThinkTime = 1, 50*time.Millisecond
	r, err := o.run(t.Context(), func(ctx context.Context, r *run) error {
		c, err := client.Open(ctx, client.Options{Endpoints: r.cluster.addresses()})
		if err != nil {
			return err
		}
		defer c.Close()
		native := &grpcStore{client: c}
		var redis []listStore
		for _, n := range r.cluster.nodes {
			s := newRedisStore(n.respAddr)
			defer s.Close()
			redis = append(redis, s)
		}
		both := []*txnWorkloads{newTxnWorkloads("grpc", native, native, native), newTxnWorkloads("redis", redis...)}
		logs := slices.Concat(both[0].logs(), both[1].logs())

		running, stop := context.WithCancel(ctx)
		var clients sync.WaitGroup
		for _, w := range both {
			w.start(running, &clients, o)
		}
		err = r.disturbTransactions(ctx, logs)
		if err == nil {
			err = r.waitFor(ctx, func(context.Context) (missing []string) {
				if native.resolved.Load() == 0 {
					missing = append(missing, "TxnStatus has confirmed no transaction")
				}
				return missing
			})
		}
		stop()
		clients.Wait()
		err = errors.Join(err, both[0].verify(), both[1].verify())
		for _, l := range logs {
			t.Logf("%s: %d commits, %d snapshots", l.name, l.commits.Load(), l.snapshots.Load())
			r.report.Violations = append(r.report.Violations, l.violations...)
		}
		t.Logf("TxnStatus has confirmed %d transactions; %d transfers have stayed unknown",
			native.resolved.Load(), len(both[0].bank.unknown)+len(both[1].bank.unknown))
		return err
	})
	requireCorrect(t, r, err)
	require.Len(t, r.Changes, 1)
}

// disturbTransactions injects the faults and adds a node. It waits for progress after each step.
func (r *run) disturbTransactions(ctx context.Context, logs []*txnLog) error {
	awaitProgress := func(after string) error {
		var conditions []func(context.Context) []string
		for _, l := range logs {
			conditions = append(conditions, l.progress(5))
		}
		for _, missing := range conditions {
			if err := r.waitFor(ctx, missing); err != nil {
				return fmt.Errorf("after %s: %w", after, err)
			}
		}
		return nil
	}
	if err := awaitProgress("the start"); err != nil {
		return err
	}
	for _, f := range Plan(r.Seed, r.Nodes, []Kind{Kill, Pause, Partition}, time.Hour)[:testenv.Size(0, 3, 18)] {
		if err := r.fault(ctx, f, f.String()); err != nil {
			return err
		}
		if err := awaitProgress(f.String()); err != nil {
			return err
		}
	}
	if err := r.change(ctx, Change{}, rand.New(rand.NewPCG(r.Seed, 0))); err != nil {
		return err
	}
	return awaitProgress("the join")
}
