package chaos

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// counterKey is the key that all counter clients increment.
const counterKey = "counter"

// Faults rarely leave the outcome of an increment unknown, because the client library retries. To
// exercise OpStatus, one client cancels its compare-and-swap calls until OpStatus has confirmed one
// in resolveEvery of its increments. Only one client does this: each abandoned write takes a slot
// in the key's limited operation history, and many would evict an entry that another client needs.
const (
	resolveEvery = 10
	// The client cancels after minCancelDelay, doubles the delay each time and starts over after
	// cancelDelaySteps attempts. On any machine, some of these delays end during a Paxos round.
	minCancelDelay   = 20 * time.Microsecond
	cancelDelaySteps = 8
)

// CounterResult summarizes a RunCounter workload.
type CounterResult struct {
	Clients, PerClient int
	Duration           time.Duration // until all clients finished, including faults
	Acknowledged       int           // increments confirmed by their response or by OpStatus
	Resolved           int           // the subset of Acknowledged that OpStatus confirmed
	Unknown            int           // increments whose outcome stayed unknown
	Conflicts          int           // attempts that found a different value
	Longest            time.Duration // duration of the slowest increment, including its retries
	Final              int64
}

// RunCounter is like Run, but adds clients that each increment one shared key perClient times by
// compare-and-swap. It skips the rest of the plan once all of them have finished.
func RunCounter(ctx context.Context, o Options, plan []Fault, clients, perClient int) (*Report, error) {
	return o.run(ctx, func(ctx context.Context, r *run) error {
		list, err := r.newCounterClients(ctx, clients)
		if err != nil {
			return err
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		var all sync.WaitGroup
		ended := make(chan struct{})
		for _, c := range list {
			all.Go(func() { c.run(ctx, perClient) })
		}
		go func() {
			all.Wait()
			close(ended)
		}()
		start := time.Now()
		err = r.injectUntil(ctx, ended, plan)
		if err != nil {
			cancel() // without an error, let the clients finish
		}
		<-ended
		r.report.Counter = &CounterResult{Clients: clients, PerClient: perClient, Duration: time.Since(start)}
		return errors.Join(err, r.checkCounter(list))
	})
}

// injectUntil injects the faults of plan in order until ended is closed. It always heals the
// current fault before it returns successfully.
func (r *run) injectUntil(ctx context.Context, ended <-chan struct{}, plan []Fault) error {
	for _, f := range plan {
		select {
		case <-ended:
			return nil
		default:
		}
		if err := r.fault(ctx, f, f.String()); err != nil {
			return err
		}
		r.quietPeriod(ctx, f.Quiet)
	}
	return nil
}

// counterClient is a client that increments the counter.
type counterClient struct {
	*baseClient
	counts                  []check.CounterStep
	haveValue               bool
	value                   int64         // last known value of the counter; valid if haveValue is set
	done, resolved, unknown int           // increments confirmed, confirmed by OpStatus, and left unknown
	conflicts               int           // attempts that found a different value
	longest                 time.Duration // duration of the slowest increment
	cancels                 bool
	cancelAttempts          int // calls that were started with a cancellation timer
}

// newCounterClients opens n counter clients. The first is the one that cancels its calls.
func (r *run) newCounterClients(ctx context.Context, n int) (list []*counterClient, err error) {
	for i := range n {
		c, err := client.Open(ctx, client.Options{Endpoints: r.cluster.addresses()})
		if err != nil {
			return nil, err
		}
		u := &baseClient{load: r.load, Options: r.Options, number: len(r.load.clients), client: c}
		r.load.clients = append(r.load.clients, u) // the load closes the client
		r.report.Linear++
		list = append(list, &counterClient{baseClient: u, cancels: i == 0})
	}
	return list, nil
}

// run increments the counter until perClient increments are confirmed.
func (c *counterClient) run(ctx context.Context, perClient int) {
	for last := time.Now(); c.done < perClient && ctx.Err() == nil; {
		before := c.done
		switch {
		case c.baseClient.number%2 == 0 && !c.cancels:
			c.update()
		case c.haveValue || c.read():
			c.increment()
		}
		if c.done > before {
			c.longest, last = max(c.longest, time.Since(last)), time.Now()
		}
	}
	c.ended = time.Since(c.start)
}

// read reads the counter and reports whether the client now knows its value.
func (c *counterClient) read() bool {
	s := check.CounterStep{Call: int64(time.Since(c.start))}
	item, err := c.client.Get(context.Background(), []byte(counterKey), client.GetOptions{Level: linearizable})
	if c.record(time.Duration(s.Call), err) {
		c.recordRead(s, item)
	}
	return c.haveValue
}

// recordRead records the value returned by a read or by a failed compare-and-swap.
func (c *counterClient) recordRead(s check.CounterStep, item *client.Item) {
	s.Op, s.Found, s.Return, s.Outcome = distrib.OpID{}, c.parseValue(item.Siblings), int64(time.Since(c.start)), check.OK
	c.counts = append(c.counts, s)
	c.value, c.haveValue = s.Found, true
}

// parseValue returns the counter's value, or 0 if the key is absent.
func (c *counterClient) parseValue(siblings []distrib.Sibling) (number int64) {
	for _, v := range siblings {
		n, err := strconv.ParseInt(string(v.Value.Data), 10, 64)
		if err != nil || len(siblings) > 1 {
			c.violations = append(c.violations, check.Violation{
				Key:     counterKey,
				Message: fmt.Sprintf("counter value %q is not a number or has siblings", v.Value.Data),
			})
		}
		number = n
	}
	return number
}

// update increments the counter with Client.Update, which reads and retries on its own.
func (c *counterClient) update() {
	s := check.CounterStep{Call: int64(time.Since(c.start))}
	tries := -1
	put, err := c.client.Update(context.Background(), []byte(counterKey), func(siblings []distrib.Sibling) ([]byte, error) {
		tries++
		if tries > 0 { // as in increment, a conflict counts as a successful response
			c.record(time.Duration(s.Call), nil)
		}
		s.Found = c.parseValue(siblings)
		return strconv.AppendInt(nil, s.Found+1, 10), nil
	}, client.UpdateOptions{AllowUncommitted: true, Level: linearizable})
	c.conflicts += max(tries, 0)
	if errors.Is(err, client.ErrMismatch) {
		return
	}
	if err == nil {
		s.Op = put.OpID
	}
	c.recordIncrement(s, err)
}

// increment makes one attempt to swap the last known value for its successor.
func (c *counterClient) increment() {
	s := check.CounterStep{Found: c.value, Call: int64(time.Since(c.start))}
	expected := client.Expected{Absent: c.value == 0}
	if !expected.Absent {
		expected.Value = strconv.AppendInt(nil, c.value, 10)
	}
	// A deadline would propagate and make the node give up too.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if c.cancels && c.resolved*resolveEvery <= c.done {
		defer time.AfterFunc(minCancelDelay<<(c.cancelAttempts%cancelDelaySteps), cancel).Stop()
		c.cancelAttempts++
	}
	swap, err := c.client.CompareAndSwap(ctx, []byte(counterKey), expected, strconv.AppendInt(nil, c.value+1, 10), client.SwapOptions{})
	switch {
	case err == nil && !swap.Swapped:
		c.conflicts++
		c.record(time.Duration(s.Call), nil)
		c.recordRead(s, swap.Current)
		return
	case err == nil:
		s.Op = swap.OpID
	}
	c.recordIncrement(s, err)
}

// recordIncrement records the outcome of an increment. It calls OpStatus if the outcome is unknown.
func (c *counterClient) recordIncrement(s check.CounterStep, err error) {
	if !errors.Is(err, context.Canceled) { // a deliberate cancellation is not a failure of the cluster
		c.record(time.Duration(s.Call), err)
	}
	if failed := new(client.Error); errors.As(err, &failed) {
		s.Op = failed.OpID
	}
	if s.Outcome = outcomeOf(err); s.Outcome == check.Unknown {
		if s.Outcome = c.opStatus(counterKey, s.Op, sinceOf(err)); s.Outcome == check.OK {
			c.resolved++
		}
	}
	s.Return = int64(time.Since(c.start))
	if s.Outcome != check.Failed {
		c.counts = append(c.counts, s)
	}
	c.haveValue = s.Outcome == check.OK && err == nil
	switch s.Outcome {
	case check.OK:
		c.done++
		c.value = s.Found + 1
	case check.Unknown:
		c.unknown++
	}
}

// checkCounter reads the final value and checks it against the clients' histories.
func (r *run) checkCounter(list []*counterClient) error {
	var steps []check.CounterStep
	got := r.report.Counter
	for _, c := range list {
		steps = append(steps, c.counts...)
		got.Longest = max(got.Longest, c.longest)
		got.Acknowledged += c.done
		got.Resolved += c.resolved
		got.Unknown += c.unknown
		got.Conflicts += c.conflicts
	}
	last := &counterClient{baseClient: list[0].baseClient}
	for range finalReadAttempts {
		if last.read() {
			got.Final = last.value
			r.report.Violations = append(r.report.Violations, check.Counter(counterKey, append(steps, last.counts...), got.Final)...)
			return nil
		}
	}
	return errors.New("cannot read the counter after all faults were healed")
}
