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
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
)

// counterKey is what all that count increment.
const counterKey = "counter"

// One client is hasty: it hangs up on its swaps until one in resolveEvery of its increments was settled by Resolve. Faults hardly bring
// that about, since clients try again by themselves. It is one only: each write that is given up takes a place of those that a key
// remembers, and many would push out what another is about to ask for.
const (
	resolveEvery = 10
	// It hangs up after hasteLeast, twice that the next time, and begins again after hasteSteps: some fall within a round on any machine.
	minCancelDelay   = 20 * time.Microsecond
	cancelDelaySteps = 8
)

// CounterResult is what a counter has shown.
type CounterResult struct {
	Clients, PerClient int
	Duration           time.Duration // until all were done, through faults
	Acknowledged       int           // increments, as their answer said or Resolve
	Resolved           int           // of these
	Unknown            int           // of which nobody knows
	Conflicts          int           // tries that found another number
	Longest            time.Duration // that one client has taken for one increment, with the tries that it lost
	Final              int64
}

// RunCounter is Run with clients that increment one key by compare-and-swap, so often each, while the faults of a plan come and go. The
// plan is left when all are done.
func RunCounter(ctx context.Context, o Options, plan []Fault, clients, each int) (*Report, error) {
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
			all.Go(func() { c.run(ctx, each) })
		}
		go func() {
			all.Wait()
			close(ended)
		}()
		began := time.Now()
		err = r.injectUntil(ctx, ended, plan)
		if err != nil {
			cancel() // else they end by themselves
		}
		<-ended
		r.report.Counter = &CounterResult{Clients: clients, PerClient: each, Duration: time.Since(began)}
		return errors.Join(err, r.checkCounter(list))
	})
}

// injectUntil brings about a plan, fault by fault, until something has ended, and lets nothing be wrong then.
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

// counterClient is a client that increments.
type counterClient struct {
	*baseClient
	counts                  []check.CounterStep
	haveValue               bool
	value                   int64         // that it knows
	done, resolved, unknown int           // odd: nobody knows
	conflicts               int           // tries that found another number
	longest                 time.Duration // for one increment
	cancels                 bool
	cancelAttempts          int // tries in haste
}

// newCounterClients are clients that increment.
func (r *run) newCounterClients(ctx context.Context, n int) (list []*counterClient, err error) {
	for i := range n {
		c, err := client.Open(ctx, client.Options{Endpoints: r.cluster.addresses()})
		if err != nil {
			return nil, err
		}
		u := &baseClient{load: r.load, Options: r.Options, number: len(r.load.clients), client: c}
		r.load.clients = append(r.load.clients, u) // which closes it
		r.report.Linear++
		list = append(list, &counterClient{baseClient: u, cancels: i == 0})
	}
	return list, nil
}

// run increments so often, not counting what is not known to have happened.
func (c *counterClient) run(ctx context.Context, each int) {
	for last := time.Now(); c.done < each && ctx.Err() == nil; {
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
	c.ended = time.Since(c.began)
}

// read asks for the number.
func (c *counterClient) read() bool {
	s := check.CounterStep{Call: int64(time.Since(c.began))}
	item, err := c.client.Get(context.Background(), []byte(counterKey), client.GetOptions{Level: linearizable})
	if c.record(time.Duration(s.Call), err) {
		c.recordRead(s, item)
	}
	return c.haveValue
}

// recordRead takes what a read found, or a swap in place of what it expected.
func (c *counterClient) recordRead(s check.CounterStep, item *client.Item) {
	s.Op, s.Found, s.Return, s.Outcome = distrib.OpID{}, c.parseValue(item.Siblings), int64(time.Since(c.began)), check.OK
	c.counts = append(c.counts, s)
	c.value, c.haveValue = s.Found, true
}

// parseValue is the number that the key holds; 0: it is absent.
func (c *counterClient) parseValue(siblings []distrib.Sibling) (number int64) {
	for _, v := range siblings {
		n, err := strconv.ParseInt(string(v.Value.Data), 10, 64)
		if err != nil || len(siblings) > 1 {
			c.violations = append(c.violations, check.Violation{Key: counterKey, Message: fmt.Sprintf("it is %q, which is no number, or one of several", v.Value.Data)})
		}
		number = n
	}
	return number
}

// update increments what is there, whatever that is.
func (c *counterClient) update() {
	s := check.CounterStep{Call: int64(time.Since(c.began))}
	tries := -1
	put, err := c.client.Update(context.Background(), []byte(counterKey), func(siblings []distrib.Sibling) ([]byte, error) {
		if tries++; tries > 0 { // a swap that is lost was answered, as in increment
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

// increment tries to add one to the number that it knows.
func (c *counterClient) increment() {
	s := check.CounterStep{Found: c.value, Call: int64(time.Since(c.began))}
	expected := client.Expected{Absent: c.value == 0}
	if !expected.Absent {
		expected.Value = strconv.AppendInt(nil, c.value, 10)
	}
	ctx, cancel := context.WithCancel(context.Background()) // a deadline would travel, and the node give up too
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

// recordIncrement takes what became of an increment.
func (c *counterClient) recordIncrement(s check.CounterStep, err error) {
	if !errors.Is(err, context.Canceled) { // haste is no failure of the cluster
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
	s.Return = int64(time.Since(c.began))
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

// checkCounter reads the end, and holds it against what clients were told.
func (r *run) checkCounter(list []*counterClient) error {
	var steps []check.CounterStep
	got := r.report.Counter
	for _, c := range list {
		steps = append(steps, c.counts...)
		got.Longest = max(got.Longest, c.longest)
		got.Acknowledged, got.Resolved, got.Unknown, got.Conflicts = got.Acknowledged+c.done, got.Resolved+c.resolved, got.Unknown+c.unknown, got.Conflicts+c.conflicts
	}
	last := &counterClient{baseClient: list[0].baseClient}
	for range finalReadAttempts {
		if last.read() {
			got.Final = last.value
			r.report.Violations = append(r.report.Violations, check.Counter(counterKey, append(steps, last.counts...), got.Final)...)
			return nil
		}
	}
	return errors.New("the counter cannot be read though nothing is wrong any more")
}
