package chaos

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
)

// load is clients that use some keys, each one operation after the other.
type load struct {
	began    time.Time
	clients  []*baseClient // all of them
	eventual []*eventualClient
	keys     []string // of workers
	linear   []*linearClient
	stop     context.CancelFunc
	wg       sync.WaitGroup

	mu      sync.Mutex                // guards deletes
	deletes map[string][]distrib.OpID // that were begun, by key
}

// baseClient is one client. What it has done may be read once it has ended.
type baseClient struct {
	*load
	Options
	number     int
	client     *client.Client
	random     *rand.Rand
	operations uint64
	success    []time.Duration // when operations have succeeded, since load.began
	ended      time.Duration   // when it had done all that it was to do, or the load ended; 0: it goes on
	failures   []failure
	violations []check.Violation
}

// eventualClient is a user that reads and writes at QUORUM.
type eventualClient struct {
	*baseClient
	history check.History
}

// failure is an operation that did not succeed.
type failure struct {
	begun, ended time.Duration
	outcome      check.Outcome
	cause        string
}

// startLoad starts clients.
func startLoad(ctx context.Context, o Options, endpoints []string) (*load, error) {
	ctx, stop := context.WithCancel(ctx)
	l := &load{began: time.Now(), stop: stop, deletes: map[string][]distrib.OpID{}}
	for i := range o.Keys {
		l.keys = append(l.keys, fmt.Sprintf("key%d", i))
	}
	for i := range o.Clients + o.Linear {
		c, err := client.Open(ctx, client.Options{Endpoints: endpoints})
		if err != nil {
			stop()
			l.close()
			return nil, err
		}
		u := &baseClient{load: l, Options: o, number: i, client: c, random: rand.New(rand.NewPCG(o.Seed, uint64(i)))}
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
	return l, nil
}

// fill writes each key once, before the time of the load begins.
func (l *load) fill() {
	for _, w := range l.eventual {
		l.wg.Go(func() {
			for i := w.number; i < len(l.keys); i += len(l.eventual) {
				w.write(l.keys[i], nil, false)
			}
			w.success = nil
		})
	}
	l.wg.Wait()
	l.began = time.Now()
}

// end returns when no client works any more; no operation is broken off.
func (l *load) end() {
	l.stop()
	l.wg.Wait()
	for _, u := range l.clients {
		if u.ended == 0 { // what it does from now on is not part of the load
			u.ended = time.Since(l.began)
		}
	}
}

// close closes the clients, after end.
func (l *load) close() {
	for _, u := range l.clients {
		u.client.Close()
	}
}

// overwriteDeleted writes to keys that are deleted, once nodes agree: deletes alone are not shown to readers, so that an end with
// nothing else would not say which writes were seen.
func (l *load) overwriteDeleted() {
	w := l.eventual[0]
	for _, key := range l.keys {
		if read := w.get(key); read != nil && len(read.siblings) == 0 {
			w.write(key, read, false)
		}
	}
}

// readResult is what a client has read of a key.
type readResult struct {
	context  []byte
	siblings []distrib.OpID
	values   []distrib.OpID // of these, those that are no deletes
	deletes  []distrib.OpID // that are not shown, since nothing else is there
}

// ops are all writes that were seen.
func (s *readResult) ops() []distrib.OpID { return slices.Concat(s.siblings, s.deletes) }

func (w *eventualClient) run(ctx context.Context) {
	for ctx.Err() == nil {
		key := w.keys[w.random.IntN(len(w.keys))]
		switch n := w.random.IntN(20); {
		case n < 6:
			w.get(key)
		case n < 8:
			w.write(key, nil, false)
		default: // what it reads it overwrites, now and then with a delete
			if read := w.get(key); read != nil {
				w.write(key, read, n == 8)
			}
		}
		time.Sleep(w.ThinkTime)
	}
}

func (w *eventualClient) get(key string) *readResult {
	begun := time.Since(w.began)
	item, err := w.client.Get(context.Background(), []byte(key), client.GetOptions{})
	if !w.record(begun, err) {
		return nil
	}
	read := w.decodeRead(key, item)
	w.history.Reads = append(w.history.Reads, check.Read{Key: key, Ops: read.ops()})
	return read
}

// decodeRead takes what a read gave.
func (u *baseClient) decodeRead(key string, item *client.Item) *readResult {
	read := &readResult{context: item.Context}
	for _, s := range item.Siblings {
		read.siblings = append(read.siblings, s.Op)
		if s.Value.Deleted {
			continue
		}
		read.values = append(read.values, s.Op)
		if string(s.Value.Data) != string(u.value(s.Op)) {
			u.violations = append(u.violations, check.Violation{Key: key, Op: s.Op, Message: fmt.Sprintf("a read gave %d bytes that are not its value", len(s.Value.Data))})
		}
	}
	if len(item.Siblings) == 0 {
		read.deletes = u.hiddenDeletes(key, item.Context)
	}
	return read
}

// hiddenDeletes are the deletes that a context has seen.
func (u *baseClient) hiddenDeletes(key string, context []byte) (list []distrib.OpID) {
	causal, err := core.DecodeContext([]byte(key), context)
	if err != nil {
		u.violations = append(u.violations, check.Violation{Key: key, Message: "a read gave a context that is none: " + err.Error()})
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, op := range u.deletes[key] {
		if causal.HasOp(op) {
			list = append(list, op)
		}
	}
	return list
}

// newOp names the next operation on a key, which may be a delete.
func (u *baseClient) newOp(key string, remove bool) (op distrib.OpID) {
	u.operations++
	binary.BigEndian.PutUint64(op[:], uint64(u.number)+1)
	binary.BigEndian.PutUint64(op[8:], u.operations)
	if remove {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.deletes[key] = append(u.deletes[key], op)
	}
	return op
}

// write overwrites what was read, or adds a sibling where that is nil.
func (w *eventualClient) write(key string, read *readResult, remove bool) {
	record := check.Write{Key: key, Op: w.newOp(key, remove)}
	var causal []byte
	if read != nil {
		causal, record.Read = read.context, read.ops()
	}
	begun := time.Since(w.began)
	var err error
	if remove {
		_, err = w.client.Delete(context.Background(), []byte(key), client.DeleteOptions{Context: causal, OpID: record.Op})
	} else {
		_, err = w.client.Put(context.Background(), []byte(key), w.value(record.Op), client.PutOptions{Context: causal, OpID: record.Op})
	}
	w.record(begun, err)
	record.Outcome = outcomeOf(err)
	w.history.Writes = append(w.history.Writes, record)
}

// record takes down what became of an operation, and reports whether it has succeeded.
func (u *baseClient) record(begun time.Duration, err error) bool {
	if err == nil {
		u.success = append(u.success, time.Since(u.began))
	}
	return u.recordFailure(begun, err)
}

// recordFailure is note without successes.
func (u *baseClient) recordFailure(begun time.Duration, err error) bool {
	if err != nil {
		u.failures = append(u.failures, failure{begun, time.Since(u.began), outcomeOf(err), err.Error()})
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

// value is what a put stores: it follows from its operation.
func (u *baseClient) value(op distrib.OpID) []byte {
	sum := sha256.Sum256(op[:])
	size := u.ValueBytes + int(sum[0])
	value := make([]byte, 0, size+len(sum))
	for len(value) < size {
		value = append(value, sum[:]...)
	}
	return value[:size]
}
