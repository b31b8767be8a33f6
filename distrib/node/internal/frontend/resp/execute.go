package resp

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

const (
	// maxParallelKeys limits the keys on which one command operates at a time.
	maxParallelKeys = 32
	// The requests that share a write may run for minApplyTime, plus the transfer time of the
	// value, up to maxApplyTime. The remaining ones are left to another write.
	minApplyTime = 50 * time.Millisecond
	maxApplyTime = 300 * time.Millisecond
)

// operation is a command on data, a script or a transaction.
type operation struct {
	keys   [][]byte
	access command.Access
	level  *api.Level
	// apply executes the operation on a keyspace that has all of its keys. It reserves the memory
	// that it allocates. After an error, the caller must discard the states.
	apply func(*keyspace, reserveFunc) (command.Reply, error)
	call  *command.Call // nil for a script or a transaction

	scripts  []*scriptCall // its own or those of its commands; each knows the keys that it needs
	argBytes int           // the size of the arguments
	spent    time.Duration // the part of commandTimeout that earlier runs have used

	mayAddKeys bool // it has a script that is not known to use only declared keys
	admitted   bool // it is a command that conn.admit has accepted
}

func (op *operation) addTime(since time.Time) { op.spent += time.Since(since) }

// isOutOfTime reports whether too little of commandTimeout remains for another run.
func (op *operation) isOutOfTime() bool { return op.spent > commandTimeout-minSwapTime }

// run is like op.apply, but it also reserves the values and the reply, and checks their sizes.
func (op *operation) run(ks *keyspace, reserve, reserveReply reserveFunc) (command.Reply, error) {
	valueBytes := ks.workingBytes()
	reply, err := op.apply(ks, func(bytes int) error { return reserve(valueBytes + bytes) })
	switch {
	case err != nil:
		return command.Null, err
	case reply.Size() > command.MaxReplyBytes:
		return command.Null, command.ErrReplyTooLarge
	case ks.writtenBytes() > distrib.MaxTxnBytes:
		return command.Null, command.ErrTooManyBytes
	}
	if err := reserveReply(reply.Size()); err != nil { // for its encoding
		return command.Null, err
	}
	return reply, nil
}

func callOperation(call command.Call, level *api.Level) operation {
	apply := func(ks *keyspace, reserve reserveFunc) (command.Reply, error) {
		if err := reserve(call.Allocates(ks)); err != nil {
			return command.Null, err
		}
		return call.Apply(ks), nil
	}
	return operation{keys: call.Keys(), access: call.Access(), level: level, apply: apply, call: &call}
}

func (c *conn) parseOperation(args [][]byte) (operation, error) {
	if name := command.Name(args[0]); slices.Contains(evalCommands, name) {
		return c.parseEval(name, args)
	}
	call, err := command.Parse(args)
	if err != nil {
		return operation{}, err
	}
	call.Database = c.selection.Database
	op := callOperation(call, c.level)
	if op.access != command.Read {
		err = c.checkWrite()
	}
	return op, err
}

// checkWrite returns an error unless the client may write in its namespace.
func (c *conn) checkWrite() error {
	if !c.caller.CanWrite(c.namespace()) {
		return command.Errorf("NOPERM permission denied: %s may not write in database %d", c.caller, c.selection.Database)
	}
	return nil
}

func allEqual(keys [][]byte) bool {
	return !slices.ContainsFunc(keys, func(key []byte) bool { return !bytes.Equal(key, keys[0]) })
}

func (c *conn) locate(key []byte) location { return location{c.namespace(), string(key)} }

// execute runs at least the first request of a batch. It returns the requests that have ended.
// Either they have their replies, or all have failed with err.
func (c *conn) execute(requests []*request) (executed []*request, err error) {
	r := requests[0]
	keys := keyList(nil).with(r.op.keys...)
	defer c.releaseKept(r)
	for {
		if len(keys) <= 1 {
			executed, err = c.executeOnKey(requests, keys)
		} else {
			executed = requests[:1]
			r.reply, err = c.executeOnKeys(r, keys)
		}
		if !errors.Is(err, errMissingKeys) {
			return executed, err
		}
		needed := r.op.neededKeys()
		r.additions++
		if hasDroppedKey(keys, needed) {
			r.additions = 0 // the data has changed
		}
		switch {
		case r.additions > maxAdditions:
			return executed, errTooManyAdditions
		case r.op.isOutOfTime():
			return executed, errContended
		}
		if err := c.pipeline.isolate(r, needed); err != nil {
			return executed, err
		}
		keys = needed
		r.isIsolated = true
	}
}

// admit lets the node accept or reject a write of several keys as a whole, so that it is not shed
// halfway. maxParallelKeys and Options.Memory bound the work that follows.
func (c *conn) admit() (release func(), err error) {
	const timeout = 400 * time.Millisecond // with commandTimeout, still below that of the clients
	return withRetries(c.ctx, c.server.store.retries, timeout, func(ctx context.Context, _ bool) (func(), error) {
		return c.server.opts.AdmitCommand(ctx)
	})
}

// executeOnKey implements execute for requests on at most one key. They share one read and one
// write.
func (c *conn) executeOnKey(requests []*request, keys keyList) (executed []*request, err error) {
	defer requests[0].op.addTime(time.Now())
	shared, claims := requests[0].op, make([]claim, len(requests))
	shared.keys = keys
	for i, r := range requests {
		claims[i].memory = r.memory
		if r.op.access != shared.access {
			shared.access = command.Modify
		}
	}
	count := 0
	err = claims[0].retry(func() error {
		count = len(requests) // a failed read ends all of them
		return c.apply(shared, change{memory: &claims[0], mayWait: true, apply: func(k *state, w workspace) (err error) {
			count, err = runRequests(requests, claims, keys, k, w)
			return err
		}})
	})
	for i, r := range requests {
		if i >= count || err != nil {
			r.reply = command.Null // from an earlier run
		}
		claims[i].shrink(r.reply.Size())
	}
	return requests[:count], err
}

// runRequests applies the first request to k, and further ones until one lacks memory or a key,
// or their share of the time has passed. It returns their number, or 1 and the error of the first.
// The error of a later request becomes its reply. A request's claim needs to cover only its reply.
func runRequests(requests []*request, claims []claim, keys keyList, k *state, w workspace) (count int, err error) {
	began := time.Now()
	limit := min(minApplyTime+transferTime(&k.Entry), maxApplyTime) / time.Duration(w.changes)
	ks := &keyspace{keys: keys, states: make([]state, 1), now: k.Now}
	for i, r := range requests {
		ks.states[0] = *k
		r.reply, err = r.op.run(ks, w.reserve, claims[i].reserve)
		switch {
		case err != nil && i == 0:
			return 1, err
		case isShortage(err) || errors.Is(err, errMissingKeys):
			return i, nil
		case err != nil:
			r.reply = command.ErrorReply(err)
		case ks.states[0].Written:
			*k = ks.states[0]
			k.version = unstoredVersion
		}
		if time.Since(began) > limit {
			return i + 1, nil
		}
	}
	return len(requests), nil
}

// apply performs a change on the only key of op, or on an absent key if op has none.
func (c *conn) apply(op operation, ch change) error {
	if len(op.keys) > 0 {
		return c.applyAt(c.locate(op.keys[0]), &op, ch)
	}
	e, _ := c.server.store.emptyEntry() // PING must work on a node whose clock is wrong
	e.Now = cmp.Or(e.Now, time.Now().UnixMilli())
	return ch.apply(&state{Entry: e}, workspace{ch.memory.reserve, 1})
}

// applyAt is like store.apply, for this connection. A key of an admitted command keeps its
// deadline if the gate retries it, so that the retry does not outlast the client.
func (c *conn) applyAt(at location, op *operation, ch change) error {
	ctx := c.ctx
	if op.admitted {
		ctx = admission.WithContinuation(ctx)
	}
	var deadline time.Time
	var lastErr error
	return c.gate.run(func() error {
		switch refusal := c.checkRefusal(); {
		case refusal != nil:
			return refusal
		case deadline.IsZero() || !op.admitted:
			deadline = time.Now().Add(commandTimeout - op.spent)
		case time.Until(deadline) < minSwapTime:
			return lastErr
		}
		lastErr = c.server.store.apply(ctx, at, op.level, op.access, ch, deadline)
		return lastErr
	})
}

// executeParts runs a separable command as one operation for each key.
func (c *conn) executeParts(r *request) (command.Reply, error) {
	if r.op.access != command.Read {
		release, err := c.admit()
		if err != nil {
			return command.Null, err
		}
		defer release()
		r.op.admitted = true
	}
	positions := map[location][]int{}
	for i, key := range r.op.keys {
		positions[c.locate(key)] = append(positions[c.locate(key)], i)
	}
	parts := make([]command.Reply, len(r.op.keys))
	var replyBytes atomic.Int64
	runPart := func(at location, memory *claim) error {
		size := 0
		err := c.applyAt(at, &r.op, change{memory: memory, apply: func(k *state, _ workspace) error {
			valueBytes := len(k.Value)
			size = 0
			for _, i := range positions[at] {
				parts[i] = r.op.call.ApplyPart(i, &k.Entry)
				size += parts[i].Size()
			}
			if replyBytes.Load()+int64(size) > command.MaxReplyBytes {
				return command.ErrReplyTooLarge
			}
			return memory.reserve(max(size, valueBytes))
		}})
		if err != nil {
			size = 0
			for _, i := range positions[at] {
				parts[i] = command.Null // frees the value
			}
		}
		memory.shrink(size)
		if replyBytes.Add(int64(size)) > command.MaxReplyBytes {
			return command.ErrReplyTooLarge
		}
		return err
	}
	keys := c.newKeyGroup(r.op.access)
	for at := range positions {
		memory := &claim{memory: r.memory}
		keys.start(memory, func() error { return runPart(at, memory) })
	}
	if err := keys.wait(); err != nil {
		return command.Null, err
	}
	return r.op.call.Combine(parts), nil
}
