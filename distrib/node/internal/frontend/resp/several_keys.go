package resp

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// Overview of operations on several keys
//
// An operation on several keys is one transaction of the service. The service reads or holds all
// keys, calls the operation with their states, and commits the states that it has written. It
// repeats an attempt that loses a conflict, so the operation may run several times.
//
// MSET, MGET, DEL, UNLINK, EXISTS and TOUCH are separable: they can also run key by key, which is
// not atomic. They do so at an eventual level, before the cluster supports transactions, and above
// the limits of a transaction. A delete also does so if a full disk refuses its intents.

// Transactor runs transactions on several keys. service.Server implements it.
type Transactor interface {
	CanTransact() bool
	Transact(context.Context, *service.Transaction) (distrib.Timestamp, error)
}

// These errors avoid the code ERR, which phpredis turns into a result that libraries ignore.
const (
	errUpgradeRequired command.Error = "CROSSSLOT commands, transactions and scripts on several keys need a newer cluster version; " +
		"upgrade all nodes, and run kvctl cluster finalize-upgrade"
	errTooManyKeys command.Error = "CROSSSLOT a command, transaction or script can use at most 256 keys atomically; split it"
)

// errNeedsTime asks for another attempt, whose deadline includes the transfer of its large writes.
var errNeedsTime = errors.New("the transaction needs a later deadline")

func (s *Server) canTransact() bool {
	return s.opts.Transactor != nil && s.opts.Transactor.CanTransact()
}

// checkKeys returns an error if no operation can be atomic on the keys.
func (s *Server) checkKeys(keys keyList) error {
	switch {
	case len(keys) > 1 && !s.canTransact():
		return errUpgradeRequired
	case keys.isTooLong():
		return errTooManyKeys
	}
	return nil
}

// executeOnKeys runs a request on several keys.
func (c *conn) executeOnKeys(r *request, keys keyList) (command.Reply, error) {
	separable := r.op.call != nil && r.op.call.IsSeparable()
	if separable && (r.op.level != linearizable || !c.server.canTransact()) {
		return c.executeParts(r)
	}
	var reply command.Reply
	err := c.server.checkKeys(keys)
	if err == nil {
		reply, err = c.executeAtomically(r, keys)
	}
	isRefusedDelete := r.op.access == command.Delete && errors.Is(err, core.ErrDiskFull)
	if !separable || (err != errTooManyKeys && err != command.ErrTooManyBytes && !isRefusedDelete) {
		return reply, err
	}
	if isRefusedDelete {
		// The refusal can use up the time, and only deletes can free the disk.
		r.op.spent = min(r.op.spent, commandTimeout-2*minSwapTime)
	}
	if r.op.isOutOfTime() { // the command would reach only some keys
		return command.Null, errContended
	}
	c.server.opts.OnFallback()
	return c.executeParts(r)
}

// releaseKept ends the intents that a failed request has kept for its next run. It ignores errors,
// because other operations remove the intents after their grace period.
func (c *conn) releaseKept(r *request) {
	if len(r.kept) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(c.ctx, minSwapTime/2)
	defer cancel()
	memory := claim{memory: r.memory}
	defer memory.shrink(0)
	_, _ = c.server.opts.Transactor.Transact(ctx, &service.Transaction{
		Namespace: c.namespace(), Keys: r.kept, MayWrite: true, Turn: &r.priority,
		Decide:  func([]*api.GetResponse) ([]txn.Write, error) { return nil, nil },
		Reserve: func(bytes int) bool { return memory.reserve(bytes) == nil },
	})
}

// executeAtomically runs a request as one transaction.
func (c *conn) executeAtomically(r *request, keys keyList) (command.Reply, error) {
	t := &atomicOp{conn: c, request: r, keys: keys, memory: claim{memory: r.memory}}
	if r.op.access != command.Read {
		t.extend(r.op.argBytes) // saves an attempt that would end with errNeedsTime
	}
	err := t.memory.retry(func() error { return c.gate.run(t.run) })
	if err != nil {
		t.reply = command.Null // from an attempt that has failed
	}
	if err == command.ErrTooManyBytes { // the fallback has no extension, so it must not pay for the transfer
		r.op.spent = max(r.op.spent-t.extension, 0)
	}
	t.memory.shrink(t.reply.Size())
	return t.reply, err
}

// atomicOp is the state of a request that runs as a transaction.
type atomicOp struct {
	conn    *conn
	request *request
	keys    keyList
	memory  claim

	deadline  time.Time
	extension time.Duration // the part of the timeout that is for the transfer of large values
	cutoff    service.Cutoff
	readBytes int           // the part of memory that the service uses
	reply     command.Reply // of the latest attempt
	lacksKeys bool          // that attempt has ended without an error only to keep its keys
}

// run executes the transaction in the time that the request has left.
func (t *atomicOp) run() error {
	c, r := t.conn, t.request
	if err := c.checkRefusal(); err != nil {
		return err
	}
	t.deadline = time.Now().Add(commandTimeout + t.extension - r.op.spent)
	defer r.op.addTime(time.Now())
	if r.op.access == command.Read {
		_, err := t.transact()
		return err
	}
	// Blind writes such as MSET also wait for a flush, because its scan does not see unresolved
	// intents.
	s := &c.server.store
	return s.flushes.run(c.namespace(), t.deadline.Add(-minSwapTime), func(cutoff service.Cutoff) error {
		t.cutoff = cutoff
		written, err := t.transact()
		if isUnknown(err) {
			s.flushes.recordDoubt()
		} else if written != 0 {
			now, _ := s.now() // only a clock that is minutes off matters here
			s.flushes.recordUpdate(written, now)
		}
		return err
	})
}

// transact calls the service, and again after a transient failure. It never does so after an
// unknown outcome, because the service would not recognize the retry. It returns the timestamp of
// the writes, or 0.
func (t *atomicOp) transact() (distrib.Timestamp, error) {
	c := t.conn
	q := &service.Transaction{Namespace: c.namespace(), Keys: t.keys, MayWrite: t.request.op.access != command.Read, Decide: t.decide}
	if q.MayWrite {
		q.Turn = &t.request.priority
		q.Keeps = func(key int) bool { return t.request.kept.index(t.keys[key]) >= 0 }
	}
	q.Reserve = func(bytes int) bool {
		t.readBytes = bytes
		return t.memory.reserve(bytes) == nil
	}
	for n := 1; ; n++ {
		ctx, cancel := context.WithDeadline(c.ctx, t.deadline)
		written, err := c.server.opts.Transactor.Transact(ctx, q)
		cancel()
		if err == nil {
			c.server.store.retries.Earn()
			if t.lacksKeys {
				return 0, errMissingKeys
			}
			return written, nil
		}
		f := api.FailureOf(err)
		withheld, isWithheld := errors.AsType[*core.WithheldError](err)
		switch {
		case err == errNeedsTime:
		case f == nil && isWithheld:
			return 0, shortageError(withheld.Bytes)
		case f == nil: // from decide
			return 0, err
		case f.Outcome == api.Failure_UNKNOWN:
			return 0, errorOf(f, true)
		case f.Reason == api.ReasonTooLarge:
			return 0, command.ErrTooManyBytes
		case errors.Is(err, core.ErrDiskFull):
			return 0, errors.Join(errorOf(f, false), core.ErrDiskFull)
		case !pauseForRetry(c.ctx, c.server.store.retries, f, n, t.deadline):
			return 0, errorOf(f, false)
		}
	}
}

// decide implements service.Transaction.Decide.
func (t *atomicOp) decide(current []*api.GetResponse) (writes []txn.Write, _ error) {
	t.lacksKeys = false
	t.request.kept = nil // this attempt has taken them over
	empty, err := t.conn.server.store.emptyEntry()
	if err != nil {
		return nil, err
	}
	ks := &keyspace{keys: t.keys, states: make([]state, len(current)), now: empty.Now}
	for i, r := range current {
		k := stateAt(r, ks.now)
		if k.Exists && t.cutoff.Covers(k.valueTime, k.Now) { // as in applyBatch
			k.Entry = command.Entry{Now: k.Now, Written: true}
		}
		ks.states[i] = k
	}
	reserve := func(bytes int) error { return t.memory.reserve(t.readBytes + bytes) }
	// The commit record is a copy of the written values.
	t.reply, err = t.request.op.run(ks, reserve, func(bytes int) error { return reserve(2*ks.writtenBytes() + bytes) })
	if errors.Is(err, errMissingKeys) && t.keepKeys() {
		t.lacksKeys = true
		return nil, nil // an error would release the keys
	}
	if err != nil {
		return nil, err
	}
	for i, k := range ks.states {
		if k.Written {
			writes = append(writes, txn.Write{Key: i, Value: distrib.Value{Data: k.Value, Type: k.Type, Deleted: !k.Exists, Expires: k.Expires}})
		}
	}
	if len(writes) == 0 {
		return nil, nil
	}
	return writes, t.checkTime(ks.writtenBytes())
}

// keepKeys selects the keys that the next run needs again. It returns false if the request may not
// keep keys, or cannot run again.
func (t *atomicOp) keepKeys() bool {
	r, needed := t.request, t.request.op.neededKeys()
	mayAdd := r.additions < maxAdditions || hasDroppedKey(t.keys, needed)
	if !r.isIsolated || r.op.access == command.Read || !mayAdd || needed.isTooLong() || time.Until(t.deadline) < minSwapTime {
		return false
	}
	r.kept = slices.DeleteFunc(needed, func(key []byte) bool { return t.keys.index(key) < 0 })
	return true
}

// extend moves the deadline to allow for writing that many bytes. It returns false if the deadline
// needs no change.
func (t *atomicOp) extend(bytes int) bool {
	missing := time.Duration(bytes)*timeoutPerByte - t.extension
	if missing <= minSwapTime {
		return false
	}
	t.extension += missing
	t.deadline = t.deadline.Add(missing)
	return true
}

// checkTime returns an error unless the deadline leaves time to commit that many bytes.
func (t *atomicOp) checkTime(bytes int) error {
	if t.extend(bytes) {
		return errNeedsTime
	}
	if time.Until(t.deadline) < minSwapTime {
		return errContended
	}
	return nil
}
