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
	// settleTimeout limits the work to end the intents of one attempt.
	settleTimeout = 5 * time.Second
	// maxParallelSweeps limits the keys that Sweep handles at a time. Each may need a commit record.
	maxParallelSweeps = 4
)

// settleTable lists the keys that wait for the verdict on each attempt. They share one read of its
// commit record, which can be large.
type settleTable struct {
	mu      sync.Mutex
	waiting map[distrib.OpID][]heldKey
}

type heldKey struct {
	key  []byte
	done func(error)
}

// add reports whether k is the first key of its attempt.
func (t *settleTable) add(attempt distrib.OpID, k heldKey) (first bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.waiting == nil {
		t.waiting = map[distrib.OpID][]heldKey{}
	}
	t.waiting[attempt] = append(t.waiting[attempt], k)
	return len(t.waiting[attempt]) == 1
}

func (t *settleTable) take(attempt distrib.OpID) []heldKey {
	t.mu.Lock()
	defer t.mu.Unlock()
	defer delete(t.waiting, attempt)
	return t.waiting[attempt]
}

// Settle implements linear.Options.Settle.
func (c *Coordinator) Settle(key []byte, intent *register.Intent, done func(error)) {
	if !c.settling.add(intent.Attempt, heldKey{key, done}) {
		return
	}
	c.settled.Add(1)
	c.goBackground(settleTimeout, func(x *executor) {
		record, err := protocol.Verdict(x.execute, intent)
		// One key without a majority must not delay the others.
		for _, k := range c.settling.take(intent.Attempt) {
			if err != nil {
				k.done(err)
				continue
			}
			c.goBackground(settleTimeout, func(x *executor) { k.done(x.execute(record.End(intent.Attempt, k.key))[0].Err) })
		}
	})
}

// sweepKey identifies an intent or a commit record.
type sweepKey struct {
	key     string
	attempt distrib.OpID
}

// Sweep ends the intents and retires the commit records that its previous call has found too. No
// other operation may ever touch them. scan is replica.DeadlineIndex.ScanOpen.
func (c *Coordinator) Sweep(ctx context.Context, scan func(visit func([]byte, distrib.OpID, *register.Intent)) error) error {
	found := map[sweepKey]bool{}
	group, _ := sched.NewGroup(ctx, c.opts.Linear.Scheduler, maxParallelSweeps)
	err := scan(func(key []byte, attempt distrib.OpID, intent *register.Intent) {
		k := sweepKey{string(key), attempt}
		found[k] = true
		if c.swept[k] && ctx.Err() == nil {
			group.Go(func() error {
				c.sweepKey(ctx, key, intent)
				return nil
			})
		}
	})
	c.swept = found
	return errors.Join(err, group.Wait())
}

// sweepKey ends an intent, or retires a slot if intent is nil. The next sweep repeats a failure.
func (c *Coordinator) sweepKey(ctx context.Context, key []byte, intent *register.Intent) {
	ctx, cancel := c.opts.Linear.Scheduler.WithTimeout(ctx, settleTimeout)
	defer cancel()
	x := c.newExecutor(ctx)
	x.background = true
	var err error
	if intent == nil {
		err = protocol.Retire(x.execute, key, c.opts.Topology().IsOrphan)
	} else {
		var record protocol.CommitRecord
		if record, err = protocol.Verdict(x.execute, intent); err == nil {
			err = x.execute(record.End(intent.Attempt, key))[0].Err
		}
	}
	if err == nil { // this node may merely have missed the end, and only a new value replaces its copy
		x.execute(protocol.Step{Key: key, Op: register.Operation{Kind: register.Barrier, OmitValues: true}})
	}
}
