package resp

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// Overview of updates
//
// An update reads a key, computes its new state, and stores that with a compare-and-swap. If the
// key has changed meanwhile, the update starts over. Concurrent updates of one key would mostly
// lose against each other, so a node combines them:
//
//  1. An update joins the key's queue. If the key has no batch in progress, it leads the next one.
//  2. The leader takes the whole queue, applies the updates in order, and swaps once.
//  3. It passes the outcome to the others, and makes the first new arrival the next leader.
//
// A batch reads the key after all of its updates have arrived, and answers them only after its
// swap. All of them can therefore take effect at that swap, or at the read if none of them writes.
//
// One update of a batch reserves the working memory for all. If none can, the updates leave the
// queue and wait for memory, so that they do not hold up cheaper ones. The first to get memory ends
// the waits of the others, and all return to the queue together. Otherwise each would get the
// memory in turn, and need a write of its own.
//
// Linearizable reads that are short of memory form batches in the same way. They have their own
// queues, so that they neither wait for a swap nor lead one.

const (
	// swapsBeforeReserving is the number of failed swaps after which a batch numbers its attempts,
	// which makes the cluster reserve the key for it. Reserving earlier would delay other writers,
	// because a SET NX that has lost does not swap again.
	swapsBeforeReserving = 2
	// minSwapTime is the least time that a swap gets. An update that has less left is not applied.
	minSwapTime = 500 * time.Millisecond

	errContended         command.Error = "TRYAGAIN the key is changing too fast, or its commands are too slow; nothing was written"
	errOtherWriteUnknown command.Error = "TRYAGAIN the outcome of another write to the key is unknown; nothing was written"
)

// queuedUpdate is an update that waits for its batch.
type queuedUpdate struct {
	change
	deadline time.Time
	wake     chan struct{} // closed when the update has ended, or must lead
	admitted bool          // its context is from admission.WithContinuation
	ended    bool
	wrote    bool // in the latest run of its batch
	err      error

	stopWaiting func() // ends the wait for memory, and returns once it has ended
}

// updateQueues holds the updates that wait for each key. A key has an entry while it has a leader.
type updateQueues struct {
	mu      sync.Mutex
	waiting map[location][]*queuedUpdate
	short   map[location][]*queuedUpdate // those that wait for memory instead
}

// add queues updates, and reports whether the first one must lead.
func (q *updateQueues) add(at location, updates ...*queuedUpdate) (leads bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting == nil {
		q.waiting = map[location][]*queuedUpdate{}
	}
	queue, busy := q.waiting[at]
	q.waiting[at] = append(queue, updates...)
	return !busy
}

// take empties a key's queue. The caller is the first update in it.
func (q *updateQueues) take(at location) (batch []*queuedUpdate) {
	q.mu.Lock()
	defer q.mu.Unlock()
	batch, q.waiting[at] = q.waiting[at], nil
	return batch
}

// wakeNextLeader ends the caller's turn as the leader.
func (q *updateQueues) wakeNextLeader(at location) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if queue := q.waiting[at]; len(queue) > 0 {
		close(queue[0].wake)
	} else {
		delete(q.waiting, at)
	}
}

// batchFunc executes a batch, whose first update is its leader.
type batchFunc func(ctx context.Context, at location, batch []*queuedUpdate) error

// run applies ch atomically, as part of a batch. If missingBytes is positive, run first waits for
// that much memory. ch may be called several times, and on another goroutine. If ch returns an
// error, it has no effect.
//
// A batch runs with the permissions of its leader, so the caller must have checked those of its own
// client.
func (q *updateQueues) run(ctx context.Context, at location, ch change, deadline time.Time, missingBytes int, execute batchFunc) error {
	for {
		u := &queuedUpdate{change: ch, deadline: deadline, wake: make(chan struct{}), admitted: admission.IsContinuation(ctx)}
		group := []*queuedUpdate{u}
		if missingBytes > 0 {
			var err error
			if group, err = q.awaitMemory(at, u, missingBytes); err != nil {
				return err
			}
		}
		if len(group) == 0 || !q.add(at, group...) {
			<-u.wake
		}
		if !u.ended {
			q.lead(ctx, at, u, execute)
		}
		shortage, isShared := errors.AsType[sharedShortage](u.err)
		if !isShared || !ch.canWait() {
			return u.err
		}
		missingBytes = int(shortage.shortageError)
		deadline = u.deadline
	}
}

// lead runs the batch that starts with u.
func (q *updateQueues) lead(ctx context.Context, at location, u *queuedUpdate, execute batchFunc) {
	batch := q.take(at)
	if slices.ContainsFunc(batch, func(u *queuedUpdate) bool { return u.admitted }) {
		ctx = admission.WithContinuation(ctx)
	}
	err := execute(context.WithoutCancel(ctx), at, batch)
	q.wakeNextLeader(at)
	for _, member := range batch {
		if member.err == nil {
			member.err = err
			if isUnknown(err) && !member.wrote {
				member.err = errOtherWriteUnknown
			}
		}
		member.ended = true
		if member != u {
			close(member.wake)
		}
	}
}

// runReads is the batchFunc for changes that do not write.
func (s *store) runReads(ctx context.Context, at location, batch []*queuedUpdate) error {
	w := workspace{borrowFrom(batch), len(batch)}
	read, err := s.get(ctx, at, linearizable, w.reserve)
	if err != nil {
		return err
	}
	for _, u := range batch {
		u.err = u.apply(new(read), w)
	}
	return nil
}

// runUpdates is the batchFunc for changes that may write.
func (s *store) runUpdates(ctx context.Context, at location, batch []*queuedUpdate) error {
	return s.flushes.run(at.namespace, batch[0].deadline.Add(-minSwapTime), func(cutoff service.Cutoff) error {
		return s.runBatch(ctx, at, batch, cutoff)
	})
}

// runBatch reads the key and applies the batch, until a swap succeeds or is not needed.
func (s *store) runBatch(ctx context.Context, at location, batch []*queuedUpdate, cutoff service.Cutoff) error {
	w := workspace{borrowFrom(batch), len(batch)}
	read, err := s.get(ctx, at, linearizable, w.reserve)
	for swaps, attempt := 0, 0; err == nil; {
		began := time.Now()
		k, deadline := applyBatch(batch, read, w, cutoff)
		if !k.Written {
			return nil
		}
		left := time.Until(deadline)
		if left < minSwapTime { // the next run leaves out the updates that have timed out
			continue
		}
		swaps++
		if attempt > 0 || swaps > swapsBeforeReserving {
			attempt++
		}
		attempt = max(attempt, minAttempt(time.Since(began)))
		r, swapErr := s.swap(ctx, at, &k, attempt, left)
		if isUnknown(swapErr) {
			s.flushes.recordDoubt()
		}
		if swapErr != nil {
			return swapErr
		}
		read, err = s.stateOf(r.Current)
		if r.Swapped {
			now, _ := s.now() // only a clock that is minutes off matters here
			s.flushes.recordUpdate(read.time, now)
			return nil
		}
	}
	return err
}

// minAttempt returns the lowest attempt number for a batch that takes runTime. After attempts 1 to
// 4 fail, package linear reserves the key for 20 ms, 80 ms, 320 ms and 1 s. The reservation must
// outlast the next run of the batch, and a slow batch would time out if it counted up from 1.
func minAttempt(runTime time.Duration) int {
	switch {
	case runTime < 20*time.Millisecond:
		return 0
	case runTime < 100*time.Millisecond:
		return 3
	}
	return 4
}

// applyBatch applies the updates that have neither failed nor timed out. It returns the new state,
// and the deadline of the first update that has written. If a flush with the given cutoff has not
// reached the value yet, the first update deletes it.
func applyBatch(batch []*queuedUpdate, k state, w workspace, cutoff service.Cutoff) (_ state, deadline time.Time) {
	for _, u := range batch {
		if u.err == nil && time.Until(u.deadline) < minSwapTime {
			u.err = errContended
		}
		if u.err != nil {
			continue
		}
		next := k
		next.Written = false
		isFlushed := k.Exists && !k.Written && cutoff.Covers(k.valueTime, k.Now)
		if isFlushed {
			next.Entry = command.Entry{Now: k.Now}
		}
		u.err = u.apply(&next, w)
		next.Written = next.Written || isFlushed
		if u.wrote = next.Written && u.err == nil; !u.wrote {
			continue
		}
		if !k.Written {
			deadline = u.deadline
		}
		k = next
		k.version = unstoredVersion
	}
	return k, deadline
}

// unstoredVersion is the version of a state that an earlier update of the same batch has written.
// It differs from every version that WATCH has seen.
const unstoredVersion = 1<<64 - 1
