package chaos

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// generation is how long the linearizable clients use one set of keys. Switching keys keeps each
// history short enough to check, and keeps exercising the first linearizable operation on a key.
const generation = 20 * time.Second

// linearKeys is the number of keys per generation. Every third key is mixed: it receives both
// eventual and linearizable operations.
const linearKeys = 12

var linearizable = client.Level{Consistency: client.Linearizable}

// lockKeys is the number of locks per generation. lockTTL is the duration of a lease. It must
// exceed clockError, or no expiry could be told to be early.
const (
	lockKeys = 3
	lockTTL  = 1500 * time.Millisecond
)

// linearClient issues linearizable operations and QUORUM reads, and also eventual writes to mixed
// keys.
type linearClient struct {
	*baseClient
	lastRead map[string]*readResult // latest linearizable result for each key
}

func newLinearClient(u *baseClient) *linearClient {
	return &linearClient{baseClient: u, lastRead: map[string]*readResult{}}
}

func (c *linearClient) run(ctx context.Context) {
	for ctx.Err() == nil {
		c.linearPause.RLock()
		n := c.random.IntN(linearKeys + lockKeys)
		key := fmt.Sprintf("%slinear%d.%d", c.KeyPrefix, time.Since(c.start)/generation, n)
		if n < linearKeys {
			c.operate(key, n%3 == 0)
		} else {
			c.lock(key)
		}
		if c.random.IntN(4) == 0 { // the owners have usually not learned of a write yet
			c.getEventual(key)
		}
		c.linearPause.RUnlock()
		time.Sleep(c.ThinkTime)
	}
}

// lock tries to take a lock. It then releases the lock, or sometimes leaves it to expire. The
// version of the write is the holder's fencing token.
func (c *linearClient) lock(key string) {
	s := c.write(key, linearWrite{condition: check.IfAbsent, ttl: lockTTL})
	if s.Outcome != check.OK || s.Mismatch {
		return
	}
	c.locks.Add(1)
	if c.random.IntN(4) > 0 {
		c.write(key, linearWrite{condition: check.IfWritten, read: &readResult{writtenBy: s.Op}, remove: true})
	}
}

// operate performs a random operation on key.
func (c *linearClient) operate(key string, mixed bool) {
	switch n := c.random.IntN(20); {
	case mixed && n < 4:
		c.getEventual(key)
	case mixed && n < 7:
		c.writeEventual(key, nil, n == 6)
	case mixed && n < 10:
		if read := c.getEventual(key); read != nil {
			c.writeEventual(key, read, n == 9)
		}
	case n < 13:
		c.get(key)
	case n < 15:
		c.write(key, linearWrite{remove: n == 14})
	case n == 15:
		c.write(key, linearWrite{condition: check.IfAbsent})
	default:
		c.swap(key, n < 18)
	}
}

// swap performs a conditional write based on a fresh or an earlier read. The condition is the value
// read if value is set, and otherwise the context or the ID of the write that was read.
func (c *linearClient) swap(key string, value bool) {
	read := c.lastRead[key]
	if read == nil || c.random.IntN(2) == 0 {
		if read = c.get(key); read == nil {
			return
		}
	}
	w := linearWrite{condition: check.IfContextDescends, read: read, remove: c.random.IntN(10) == 0}
	if value {
		w.condition = check.IfValue
		if len(read.values) == 0 {
			w = linearWrite{condition: check.IfAbsent}
		}
	} else if read.writtenBy != (distrib.OpID{}) && c.random.IntN(2) == 0 {
		w.condition = check.IfWritten
	}
	c.write(key, w)
}

func (c *linearClient) get(key string) *readResult {
	begun, s := time.Since(c.start), c.begin(key)
	item, err := c.client.Get(context.Background(), []byte(key), client.GetOptions{Level: linearizable})
	if !c.record(begun, err) {
		return nil
	}
	c.lastRead[key] = c.recordFound(&s, item)
	c.end(s)
	return c.lastRead[key]
}

// linearWrite describes a linearizable put, delete or compare-and-swap.
type linearWrite struct {
	condition check.Condition
	read      *readResult // the read that the condition refers to, if any
	remove    bool
	ttl       time.Duration     // for a compare-and-swap
	since     distrib.Timestamp // from the error of the previous attempt
	before    *readResult       // the client's latest result before the first attempt, if any
}

// write performs w and returns its step. If the outcome is unknown, it randomly retries, calls
// OpStatus, does both or does neither. It always calls OpStatus for a delete, because no read can
// show that the delete was applied.
func (c *linearClient) write(key string, w linearWrite) step {
	s := c.begin(key)
	s.Unnamed, w.before = w.remove, c.lastRead[key]
	s.Op, s.Delete, s.If, s.TTL, s.FoundUnknown = c.newOp(), w.remove, w.condition, int64(w.ttl), true
	if !w.remove {
		s.Value = valueName(s.Op)
	}
	switch w.condition {
	case check.IfContextDescends:
		s.basis = w.read
	case check.IfValue:
		s.Expect = valueName(w.read.values[0])
	case check.IfWritten:
		s.Expect = string(w.read.writtenBy[:])
	}
	s.Outcome = c.attempt(&s, &w, false)
	if s.Outcome == check.Unknown && c.random.IntN(4) == 0 {
		s.Outcome = c.attempt(&s, &w, true)
	}
	if s.Outcome == check.Unknown && (w.remove || c.random.IntN(4) > 0) {
		s.Outcome, s.FoundUnknown, s.Mismatch = c.opStatus(key, s.Op, w.since), true, false
	}
	c.end(s)
	return s
}

// valueName returns the string that represents a write's value in the history.
func valueName(op distrib.OpID) string { return fmt.Sprintf("%x", op) }

// attempt sends w once and records the value that the cluster reported.
func (c *linearClient) attempt(s *step, w *linearWrite, retried bool) check.Outcome {
	begun := time.Since(c.start)
	var err error
	if w.condition == check.Always || (w.condition == check.IfContextDescends && s.Op[15]%2 == 0) {
		err = c.put(s, w, retried)
	} else {
		err = c.compareAndSwap(s, w, retried)
	}
	c.record(begun, err)
	w.since = sinceOf(err)
	if outcome := outcomeOf(err); outcome != check.Failed || !retried || errors.Is(err, client.ErrAborted) {
		return outcome
	}
	return check.Unknown // the retry failed, but the earlier attempt may have committed
}

// put sends w as a Put or Delete, which is conditional on the context if w has one.
func (c *linearClient) put(s *step, w *linearWrite, retried bool) (err error) {
	var causal []byte
	if w.read != nil {
		causal = w.read.context
	}
	var put *client.Put
	if w.remove {
		put, err = c.client.Delete(context.Background(), []byte(s.Key), client.DeleteOptions{
			Level: linearizable, Context: causal, OpID: s.Op, Retried: retried, Since: w.since,
		})
	} else {
		put, err = c.client.Put(context.Background(), []byte(s.Key), c.value(s.Op), client.PutOptions{
			Level: linearizable, Context: causal, OpID: s.Op, Retried: retried, Since: w.since,
		})
	}
	var failed *client.Error
	if errors.Is(err, client.ErrMismatch) && errors.As(err, &failed) && failed.Outcome == client.Failed {
		s.Mismatch = true
		if failed.Current != nil {
			c.lastRead[s.Key] = c.recordFound(s, failed.Current)
		}
		return nil
	}
	if err == nil {
		s.Version = put.Version
		c.nameDelete(s, w, c.decodeContext(s.Key, put.Context))
	}
	return err
}

func (c *linearClient) compareAndSwap(s *step, w *linearWrite, retried bool) error {
	expected := client.Expected{Absent: w.condition == check.IfAbsent}
	switch w.condition {
	case check.IfValue:
		expected.Value = c.value(w.read.values[0])
	case check.IfContextDescends:
		expected.Context = w.read.context
	case check.IfWritten:
		expected.WrittenBy = w.read.writtenBy
	}
	o := client.SwapOptions{TTL: w.ttl, OpID: s.Op, Retried: retried, Since: w.since}
	var swap *client.Swap
	var err error
	if w.remove {
		swap, err = c.client.DeleteIf(context.Background(), []byte(s.Key), expected, o)
	} else {
		swap, err = c.client.CompareAndSwap(context.Background(), []byte(s.Key), expected, c.value(s.Op), o)
	}
	if err != nil {
		return err
	}
	read := c.recordFound(s, swap.Current)
	c.lastRead[s.Key], s.Mismatch, s.Version = read, !swap.Swapped, swap.Version
	if swap.Swapped {
		c.nameDelete(s, w, read.clock)
	}
	own := (read.siblings == 1 && slices.Contains(read.values, s.Op)) || (w.remove && read.siblings == 0)
	s.FoundUnknown = swap.Swapped && !own // an earlier attempt committed, and the key has been written since
	return nil
}

// nameDelete records the dot of s, if s is a delete that has been applied and after is the context
// in its response. No response shows a lone tombstone. Its dot is known only if the register has
// issued no other since w.before.
func (c *linearClient) nameDelete(s *step, w *linearWrite, after vclock.Clock) {
	if !w.remove || w.before == nil {
		return
	}
	var issued []vclock.Dot
	for actor := range after.All() {
		if actor.Node != 0 { // not a register
			continue
		}
		for n := after.Last(actor); n > w.before.clock.Last(actor) && len(issued) < 2; n-- {
			issued = append(issued, vclock.Dot{Actor: actor, Counter: n})
		}
	}
	if len(issued) == 1 {
		c.recordDot(keyDot{s.Key, issued[0]}, s.Op)
		s.Unnamed = false
	}
}

// sinceOf returns the earliest time at which an attempt of a failed write may have started.
func sinceOf(err error) distrib.Timestamp {
	var failed *client.Error
	if !errors.As(err, &failed) {
		return 0
	}
	return failed.Since
}

// statusAttempts limits the calls that try to learn an unknown outcome, while they keep failing.
const statusAttempts = 10

// opStatus asks the cluster for the outcome of a linearizable write.
func (u *baseClient) opStatus(key string, op distrib.OpID, since distrib.Timestamp) check.Outcome {
	for range statusAttempts {
		begun := time.Since(u.start)
		fate, err := u.client.OpStatus(context.Background(), []byte(key), op, since)
		switch {
		case !u.record(begun, err):
		case fate == client.Committed:
			return check.OK
		case fate == client.Aborted:
			return check.Failed
		default:
			return check.Unknown
		}
	}
	return check.Unknown
}

// finalReadAttempts limits the attempts to read a key at the end of a run.
const finalReadAttempts = 10

// finalLinearReads reads every key of the linearizable clients after all faults are healed, and
// returns those keys.
func (l *load) finalLinearReads() (keys []string) {
	if len(l.linear) == 0 {
		return nil
	}
	all := map[string]bool{}
	for _, c := range l.linear {
		for _, s := range c.steps {
			all[s.Key] = true
		}
	}
	c := l.linear[0]
	for _, key := range slices.Sorted(maps.Keys(all)) {
		keys = append(keys, key)
		c.finalRead(key, c.get)
	}
	return keys
}

// finalRead reads key with get, and marks that read as final.
func (u *baseClient) finalRead(key string, get func(key string) *readResult) {
	for range finalReadAttempts {
		if get(key) != nil {
			u.steps[len(u.steps)-1].Final = true
			return
		}
	}
	u.reportViolation(key, distrib.OpID{}, "cannot read the key after all faults were healed")
}
