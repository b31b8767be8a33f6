package chaos

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// load is the set of clients of a run. Each client issues one operation at a time.
type load struct {
	start    time.Time
	clients  []*baseClient // clients of all kinds
	eventual []*eventualClient
	keys     []string // keys of the eventual clients
	linear   []*linearClient
	bank     *bank // nil without Options.Transfers
	txnStore *grpcStore
	stop     context.CancelFunc
	wg       sync.WaitGroup

	linearPause sync.RWMutex // a linearizable client holds a read lock during each step

	writes, locks atomic.Int64 // acknowledged eventual writes and granted locks so far
}

// baseClient holds the state common to all kinds of client. Other goroutines may read only
// lastSuccess until the client has stopped.
type baseClient struct {
	*load
	Options
	number     int
	client     *client.Client
	random     *rand.Rand
	operations uint64
	success    []time.Duration // completion times of successful operations, from load.start
	ended      time.Duration   // when the client finished or the load ended; 0 while it runs
	failures   []failure
	steps      []step
	opByDot    map[keyDot]distrib.OpID // the write that created each version, as far as the client knows
	violations []check.Violation

	lastSuccess atomic.Int64 // the last element of success
}

// step is a check.Step whose Read and Covered are not set yet. A context has only dots, and the
// writes that they stand for are known only once all clients have stopped.
type step struct {
	check.Step
	basis  *readResult // the response that supplied the write's context, or nil
	result *readResult // the step's own response, or nil if it has no values
}

// eventualClient reads and writes at QUORUM.
type eventualClient struct{ *baseClient }

// failure records an operation that did not succeed.
type failure struct {
	started, ended time.Duration
	outcome        check.Outcome
	cause          string
}

// startLoad opens the clients, writes every key once and starts the workload.
func startLoad(ctx context.Context, o Options, connect client.Options) (*load, error) {
	ctx, stop := context.WithCancel(ctx)
	l := &load{start: time.Now(), stop: stop}
	for i := range o.Keys {
		l.keys = append(l.keys, fmt.Sprintf("%skey%d", o.KeyPrefix, i))
	}
	for i := range o.Clients + o.Linear {
		c, err := client.Open(ctx, connect)
		if err != nil {
			stop()
			l.close()
			return nil, err
		}
		u := &baseClient{
			load: l, Options: o, number: i, client: c, random: rand.New(rand.NewPCG(o.Seed, uint64(i))),
			opByDot: map[keyDot]distrib.OpID{},
		}
		l.clients = append(l.clients, u)
		if i < o.Clients {
			l.eventual = append(l.eventual, &eventualClient{baseClient: u})
		} else {
			l.linear = append(l.linear, newLinearClient(u))
		}
	}
	l.fill()
	for _, w := range l.eventual {
		l.wg.Go(func() { w.run(ctx) })
	}
	for _, c := range l.linear {
		l.wg.Go(func() { c.run(ctx) })
	}
	if o.Transfers {
		l.startTransfers(ctx, o)
	}
	return l, nil
}

// fill writes every key once and then resets the load's start time.
func (l *load) fill() {
	for _, w := range l.eventual {
		l.wg.Go(func() {
			for i := w.number; i < len(l.keys); i += len(l.eventual) {
				w.writeEventual(l.keys[i], nil, false)
			}
		})
	}
	l.wg.Wait()
	l.start = time.Now()
}

// withLinearPaused calls f while no linearizable client has an operation in flight.
func (l *load) withLinearPaused(f func() error) error {
	l.linearPause.Lock()
	defer l.linearPause.Unlock()
	return f()
}

// failingSince lists the clients that have had no success since t, which counts from load.start.
func failingSince(clients []*baseClient, t time.Duration) (failing []string) {
	for _, u := range clients {
		if time.Duration(u.lastSuccess.Load()) < t {
			failing = append(failing, fmt.Sprintf("client %d has not succeeded again", u.number))
		}
	}
	return failing
}

func (u *baseClient) recordSuccess() {
	now := time.Since(u.start)
	u.success = append(u.success, now)
	u.lastSuccess.Store(int64(now))
}

// end stops the clients and waits for their in-flight operations to complete.
func (l *load) end() {
	l.stop()
	l.wg.Wait()
	for _, u := range l.clients {
		if u.ended == 0 { // later operations are not part of the measured load
			u.ended = time.Since(l.start)
		}
	}
}

// close closes the clients. The caller must call end first.
func (l *load) close() {
	for _, u := range l.clients {
		u.client.Close()
	}
}

func (w *eventualClient) run(ctx context.Context) {
	count := func(ok bool) {
		if ok {
			w.recordSuccess()
		}
	}
	for ctx.Err() == nil {
		key := w.keys[w.random.IntN(len(w.keys))]
		switch n := w.random.IntN(20); {
		case n < 6:
			count(w.getEventual(key) != nil)
		case n < 11:
			count(w.writeEventual(key, nil, n == 6))
		default: // read, then overwrite or occasionally delete
			if read := w.getEventual(key); read != nil {
				count(true)
				count(w.writeEventual(key, read, n == 11))
			}
		}
		time.Sleep(w.ThinkTime)
	}
}

// getEventual reads key at QUORUM. It returns nil if the read fails.
func (u *baseClient) getEventual(key string) *readResult { return u.getAt(key, client.Level{}) }

func (u *baseClient) getAt(key string, quorum client.Level) *readResult {
	begun, s := time.Since(u.start), u.begin(key)
	item, err := u.client.Get(context.Background(), []byte(key), client.GetOptions{Level: quorum})
	if !u.recordFailure(begun, err) {
		return nil
	}
	s.Eventual, s.Owners = true, countOwners(item.Answered)
	read := u.recordFound(&s, item)
	u.end(s)
	return read
}

// writeEventual replaces the values in read at QUORUM, and reports whether its first call
// succeeded. If read is nil, it sends no context. If the outcome is unknown, it retries a delete
// and every second put with the write's ticket.
func (u *baseClient) writeEventual(key string, read *readResult, remove bool) bool {
	s := u.begin(key)
	s.Op, s.Delete, s.If, s.Eventual = u.newOp(), remove, check.Overwrite, true
	if !remove {
		s.Value = valueName(s.Op)
	}
	if read != nil {
		s.basis, s.If = read, check.CausalMerge
	}
	ticket := u.attemptEventual(&s, nil)
	ok := s.Outcome == check.OK
	if ticket != nil {
		s.Reserved = int64(time.Since(historyStart))
	}
	retries := u.random.IntN(2)
	if remove { // no response can show that it was applied
		retries = statusAttempts
	}
	for ; ticket != nil && retries > 0; retries-- {
		ticket = u.attemptEventual(&s, ticket)
	}
	s.Unnamed = remove && s.Outcome == check.Unknown
	u.end(s)
	return ok
}

// attemptEventual makes one call for the write s and records its outcome. ticket is nil in the
// first call. If the outcome is unknown, it returns the ticket for another call.
func (u *baseClient) attemptEventual(s *step, ticket []byte) (next []byte) {
	begun := time.Since(u.start)
	var causal []byte
	if s.basis != nil {
		causal = s.basis.context
	}
	var put *client.Put
	var err error
	if s.Delete {
		put, err = u.client.Delete(context.Background(), []byte(s.Key), client.DeleteOptions{Context: causal, Ticket: ticket})
	} else {
		put, err = u.client.Put(context.Background(), []byte(s.Key), u.value(s.Op), client.PutOptions{Context: causal, Ticket: ticket})
	}
	s.Outcome, s.Retried = outcomeOf(err), ticket != nil
	s.TooManySiblings = s.TooManySiblings || errors.Is(err, client.ErrTooManySiblings)
	if u.recordFailure(begun, err) {
		s.Owners = countOwners(put.Acknowledged)
		s.Fallback = s.Owners <= ring.DefaultReplicas/2
		u.writes.Add(1)
	}
	if failed, ok := errors.AsType[*client.Error](err); ok {
		return failed.Ticket
	}
	return nil
}

// countOwners returns the size of a quorum, minus the fallbacks that its response names.
func countOwners(acks []client.Ack) int {
	owners := ring.DefaultReplicas/2 + 1
	for _, a := range acks {
		if a.FallbackFor != "" {
			owners--
		}
	}
	return max(owners, 0)
}

// readResult is the result of reading a key.
type readResult struct {
	context   []byte
	clock     vclock.Clock   // the decoded context
	siblings  int            // including tombstones
	values    []distrib.OpID // the siblings that are not tombstones
	writtenBy distrib.OpID   // the only sibling, if a linearizable write created it
	// ops holds the writes that the siblings name. dotIndex.resolve adds those in the context.
	ops      []distrib.OpID
	at       int64 // when the response arrived
	resolved bool
}

// keyDot identifies a version of a key.
type keyDot struct {
	key string
	dot vclock.Dot
}

// recordFound stores the item that an operation returned in its step, and checks the bytes of the
// values.
func (u *baseClient) recordFound(s *step, item *client.Item) *readResult {
	read := &readResult{context: item.Context, siblings: len(item.Siblings), at: int64(time.Since(historyStart))}
	for _, v := range item.Siblings {
		op := v.Op // zero for an eventual write and for an expiry
		if !v.Value.Deleted {
			copy(op[:], v.Value.Data)
			read.values = append(read.values, op)
			if !bytes.Equal(v.Value.Data, u.value(op)) || (v.Op != distrib.OpID{} && v.Op != op) {
				u.reportViolation(s.Key, op, "a read returned %d bytes with the operation ID %x, which differ from the value written", len(v.Value.Data), v.Op)
			}
		}
		if op != (distrib.OpID{}) {
			u.recordDot(keyDot{s.Key, v.Dot}, op)
			read.ops = append(read.ops, op)
		}
	}
	if len(item.Siblings) == 1 {
		read.writtenBy = item.Siblings[0].Op
	}
	read.clock = u.decodeContext(s.Key, item.Context)
	s.Found, s.result, s.Version, s.FoundUnknown = read.values, read, item.Version, false
	return read
}

// recordDot records that the write op created a version, and checks that no other write did.
func (u *baseClient) recordDot(d keyDot, op distrib.OpID) {
	if other, ok := u.opByDot[d]; ok && other != op {
		u.reportViolation(d.key, op, "this write has the same dot as write %x", other)
	}
	u.opByDot[d] = op
}

func (u *baseClient) decodeContext(key string, context []byte) vclock.Clock {
	clock, err := core.DecodeContext([]byte(key), context)
	if err != nil {
		u.reportViolation(key, distrib.OpID{}, "a response has an invalid context: %v", err)
	}
	return clock
}

func (u *baseClient) reportViolation(key string, op distrib.OpID, format string, args ...any) {
	u.violations = append(u.violations, check.Violation{Key: key, Op: op, Message: fmt.Sprintf(format, args...)})
}

// newOp returns a new name for a write. A linearizable write uses it as its operation ID.
func (u *baseClient) newOp() (op distrib.OpID) {
	u.operations++
	binary.BigEndian.PutUint64(op[:], uint64(u.number)+1)
	binary.BigEndian.PutUint64(op[8:], u.operations)
	return op
}

// historyStart is the origin of the times in the history.
var historyStart = time.Now()

// begin returns a history step that starts now.
func (u *baseClient) begin(key string) step {
	return step{Key: key, Client: u.number, Call: int64(time.Since(historyStart))}
}

// end adds a finished step to the history.
func (u *baseClient) end(s step) {
	s.Return = int64(time.Since(historyStart))
	u.steps = append(u.steps, s)
}

// record records the outcome of an operation and reports whether it succeeded.
func (u *baseClient) record(begun time.Duration, err error) bool {
	if err == nil {
		u.recordSuccess()
	}
	return u.recordFailure(begun, err)
}

// recordFailure is like record, but does not count a success toward the client's availability.
func (u *baseClient) recordFailure(begun time.Duration, err error) bool {
	if err != nil {
		u.failures = append(u.failures, failure{begun, time.Since(u.start), outcomeOf(err), err.Error()})
	}
	return err == nil
}

func outcomeOf(err error) check.Outcome {
	var e *client.Error
	switch {
	case err == nil:
		return check.OK
	case errors.As(err, &e) && e.Outcome == client.Failed:
		return check.Failed
	}
	return check.Unknown
}

// value returns the value that the put op stores. It starts with op and depends on nothing else, so
// readers can recognize the write and verify the value.
func (u *baseClient) value(op distrib.OpID) []byte {
	sum := sha256.Sum256(op[:])
	size := max(u.ValueBytes, len(op)) + int(sum[0])
	value := append(make([]byte, 0, size+len(sum)), op[:]...)
	for len(value) < size {
		value = append(value, sum[:]...)
	}
	return value[:size]
}
