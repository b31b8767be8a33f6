package txn

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	protocol "github.com/cambiumdb/cambium/distrib/internal/model/txn"
)

const (
	// SweepInterval is the time between two calls of Sweep.
	SweepInterval = 5 * time.Second
	// pushTimeout limits the work to end the intents of one attempt.
	pushTimeout = 5 * time.Second
	// maxParallelSweeps limits the attempts that Sweep handles at a time. Each may have a commit
	// record.
	maxParallelSweeps = 8
	// maxSilence is how long a sweep waits for a coordinator that does not answer. Its intents must
	// end within a minute.
	maxSilence = 2 * SweepInterval
)

// pushTable lists the keys that wait for the outcome of each attempt. They share one read of its
// commit record, which can be large.
type pushTable struct {
	mu      sync.Mutex
	waiting map[distrib.OpID][]heldKey
}

type heldKey struct {
	key  []byte
	done func(error)
}

// add reports whether k is the first key of its attempt.
func (t *pushTable) add(attempt distrib.OpID, k heldKey) (first bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.waiting == nil {
		t.waiting = map[distrib.OpID][]heldKey{}
	}
	t.waiting[attempt] = append(t.waiting[attempt], k)
	return len(t.waiting[attempt]) == 1
}

func (t *pushTable) take(attempt distrib.OpID) []heldKey {
	t.mu.Lock()
	defer t.mu.Unlock()
	keys := t.waiting[attempt]
	delete(t.waiting, attempt)
	return keys
}

// Push implements linear.Options.Push.
func (c *Coordinator) Push(key []byte, intent *register.Intent, done func(error)) {
	if !c.pushing.add(intent.Attempt, heldKey{key, done}) {
		return
	}
	c.pushes.Add(1)
	c.goBackground(pushTimeout, func(x *executor) {
		record, err := protocol.Abort(x.execute, intent)
		// One key without a majority must not delay the others.
		for _, k := range c.pushing.take(intent.Attempt) {
			if err != nil {
				k.done(err)
				continue
			}
			c.goBackground(pushTimeout, func(x *executor) { k.done(x.execute(record.End(intent.Attempt, k.key))[0].Err) })
		}
	})
}

// leftover lists an attempt's intents and commit record on one node.
type leftover struct {
	intent      *register.Intent // any of its intents
	recordOwner *register.Intent // names its coordinator, once a sweep has read the commit record
	keys        [][]byte         // the keys with those intents
	slot        []byte           // nil unless the node stores the commit record
	tries       int              // the number of sweeps that have tried to end it
	silentSince time.Time        // when its coordinator first failed to answer; zero after an answer
}

// Sweep ends the attempts that its previous call has found too, because no other operation may ever
// touch their keys. It skips the attempts that are still running. scan is
// replica.DeadlineIndex.ScanOpen. The next call repeats any failed work.
func (c *Coordinator) Sweep(ctx context.Context, scan func(visit func([]byte, distrib.OpID, *register.Intent)) error) error {
	found := map[distrib.OpID]*leftover{}
	var old []*leftover
	err := scan(func(key []byte, attempt distrib.OpID, intent *register.Intent) {
		l := found[attempt]
		if l == nil {
			l = &leftover{}
			found[attempt] = l
			if earlier := c.swept[attempt]; earlier != nil {
				l.recordOwner, l.tries, l.silentSince = earlier.recordOwner, earlier.tries, earlier.silentSince
				old = append(old, l)
			}
		}
		if intent == nil {
			l.slot = key
		} else {
			l.intent, l.keys = intent, append(l.keys, key)
		}
	})
	c.swept = found
	group, _ := sched.NewGroup(ctx, c.opts.Linear.Scheduler, maxParallelSweeps)
	for _, l := range old {
		group.Go(func() error {
			if !c.mustWait(ctx, l) {
				l.tries++
				c.sweep(ctx, l)
			}
			return nil
		})
	}
	return errors.Join(err, group.Wait())
}

// mustWait reports whether the attempt of an intent is running, or the slot of a commit record is
// in use. It knows the latter only after a sweep has read the record, which can be large.
//
// An intent does not wait for a later attempt in its slot, because it must end within a minute.
// Ending it aborts that attempt once, if both have the same slot version.
func (c *Coordinator) mustWait(ctx context.Context, l *leftover) bool {
	if l.intent != nil {
		return c.askCoordinator(ctx, l, l.intent) == l.intent.Attempt
	}
	return l.recordOwner != nil && c.askCoordinator(ctx, l, l.recordOwner) != distrib.OpID{}
}

// askCoordinator returns the attempt that is running in the slot of an intent, or zero. It assumes
// that the intent's own attempt is running until the coordinator has been silent for maxSilence.
func (c *Coordinator) askCoordinator(ctx context.Context, l *leftover, intent *register.Intent) distrib.OpID {
	answer, done := make(chan distrib.OpID, 1), make(chan struct{}, 1)
	c.opts.Linear.AskCoordinator(intent, func(running distrib.OpID, answered bool) {
		if answered {
			answer <- running
		}
		sched.Notify(done)
	})
	_ = c.opts.Linear.Scheduler.Wait(ctx, done, sched.Forever) // sweep checks the context
	if len(answer) > 0 {
		l.silentSince = time.Time{}
		return <-answer
	}
	now := c.opts.Linear.Clock.Now()
	if l.silentSince.IsZero() {
		l.silentSince = now
	}
	if now.Sub(l.silentSince) < maxSilence {
		return intent.Attempt
	}
	return distrib.OpID{}
}

// sweep ends the intents of one attempt, and retires its commit record.
func (c *Coordinator) sweep(ctx context.Context, l *leftover) {
	ctx, cancel := c.opts.Linear.Scheduler.WithTimeout(ctx, pushTimeout)
	defer cancel()
	x := c.newExecutor(ctx)
	x.background = true
	var ends []protocol.Step
	if l.intent != nil {
		record, err := protocol.Abort(x.execute, l.intent)
		if err != nil {
			return
		}
		for _, key := range l.keys {
			ends = append(ends, record.End(l.intent.Attempt, key))
		}
	}
	var ended [][]byte
	for i, reply := range x.execute(ends...) {
		if reply.Err == nil {
			ended = append(ended, ends[i].Key)
		}
	}
	isInUse := func(intent *register.Intent) bool {
		l.recordOwner = intent
		return c.askCoordinator(ctx, l, intent) != distrib.OpID{}
	}
	if l.slot != nil && protocol.Retire(x.execute, l.slot, c.opts.Topology().IsOrphan, isInUse) == nil {
		ended = append(ended, l.slot)
	}
	if l.tries > 1 {
		x.refresh(ended)
	}
}

// refresh replaces this node's copies of registers whose latest values it has missed. It proposes
// them itself, because it may have promised a ballot above that of their usual proposer.
func (x *executor) refresh(keys [][]byte) {
	steps := make([]protocol.Step, len(keys))
	for i, key := range keys {
		steps[i] = protocol.Step{Key: key, Op: register.Operation{Kind: register.Barrier, OmitValues: true, Relayed: true}}
	}
	x.execute(steps...)
}
