package engine

import (
	"cmp"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/wal"
)

// The write path.
//
// Every write and every transaction is encoded as a batch and passed to commitQueue.commit.
// Concurrent commits form groups that share a WAL sync. There is no dedicated writer goroutine: one
// of the callers, the leader, does the work for its group.
//
//	         one leader at a time, under stageMu        groups overlap     in group order
//	        +-----------------------------------+      +--------------+   +--------------+
//	queue ->| make room -> WAL append -> insert |----->| wait for WAL |-->|   publish    |
//	        |    (stall, rotate)    in memtable |      | write, fsync |   | (visibleSeq) |
//	        +-----------------------------------+      +--------------+   +--------------+
//
//  1. Queue (commit). If there is no leader, the caller becomes the leader. Otherwise it joins the
//     pending list and sleeps until it is made leader or its write is finished.
//  2. Make room (makeRoom). The leader waits if flushes or compactions have fallen behind. If the
//     active memtables are full, the leader makes them immutable and starts new ones and a new WAL
//     segment. memtables.go explains how the column families do that together.
//  3. Stage (stageGroup). The leader adds pending commits to its group. For each one it assigns
//     sequence numbers, appends the batch to the WAL and inserts it into the memtables. A
//     compare-and-swap or a transaction is skipped if data that it has read has been written since.
//     Staged entries are not visible yet, because their sequence numbers are above visibleSeq.
//  4. Pass on leadership (lead). The first pending commit becomes the leader, so the next group is
//     staged while this one syncs.
//  5. Sync (finishGroup). The leader waits until the WAL meets the strictest sync policy in the
//     group.
//  6. Publish (publish). Once all earlier groups are published, the group advances visibleSeq to
//     its last sequence number and its members are woken.
//
// Immutable memtables are later flushed to L0 (flush.go) and compacted (compact.go).
//
// Invariants:
//
//   - Sequence number order, WAL order and publication order are the same. The visible writes are
//     always a prefix of that order.
//   - A write becomes visible only after its sync policy is met, so no reader sees a write that can
//     still return an error.
//   - If a group fails in the WAL, every later group in that WAL fails too. Writes resume only
//     after walErrorHandler has replaced the WAL and discarded the unpublished entries.
//   - Only the holder of stageMu modifies the active memtables.
//
// Lock order: DB.familiesMu, stageMu, DB.installMu, and then one of commitQueue.mu, publishMu and
// DB.mu. Those three are never held together.

// commit is one batch on its way through the write path.
type commit struct {
	*batchState
	policy    wal.Policy
	waitStart time.Time // when the write began to wait; zero if it has not waited
	// precondition, if not nil, is called by the leader just before it stages the batch. An error
	// rejects the batch.
	precondition func() error

	err      error
	rejected error // why the leader skipped this commit without failing its group
	// wake receives true if this commit must become the leader, and false when it is finished.
	wake chan bool
}

// group is a set of commits that one leader stages, syncs and publishes together.
type group struct {
	id      uint64 // 1, 2, 3, ... in WAL order
	members []*commit
	bytes   int // total size of the members' batches
	policy  wal.Policy
	log     *wal.Log
	pos     wal.Position // end of the group's last WAL record; zero if it has none
	lastSeq uint64
	err     error      // outcome of staging and syncing
	next    *group     // next group that the same goroutine publishes
	inline  [1]*commit // backs members for a group of one, to save an allocation

	hasOpenRange bool
}

// groupPool recycles groups. Only a group that was published by its own leader is returned to the
// pool, because no other goroutine can still refer to it.
var groupPool = sync.Pool{New: func() any { return new(group) }}

// fail sets the error of every member to err.
func (g *group) fail(err error) {
	for _, m := range g.members {
		m.err = err
	}
}

// These limits on the size of a group bound how long the leader's own write waits for the other
// members to be staged.
const (
	maxGroupBytes   = 1 << 20
	maxGroupMembers = 1024
)

// commitQueue holds the shared state of the write path.
type commitQueue struct {
	db      *DB
	commits sync.Pool // of *commit

	mu      sync.Mutex // guards leading and pending
	leading bool
	pending []*commit

	stageMu   sync.Mutex // held while staging a group, rotating the memtable, ingesting or replacing the WAL
	lastGroup uint64     // ID of the last staged group; guarded by stageMu
	lastSeq   uint64     // last assigned sequence number; guarded by stageMu
	// openRanges counts the visible groups that have an openRange. It increases after visibleSeq,
	// so a snapshot that follows a load sees every group that the load has counted.
	openRanges atomic.Uint64

	publishMu   sync.Mutex        // guards published, ready and failed
	published   uint64            // ID of the last published or failed group
	ready       map[uint64]*group // by ID, synced groups that wait for earlier groups
	failed      error             // error of the first failed group in the current WAL
	publishCond *sync.Cond        // on publishMu; signaled when published or visibleSeq changes
}

func (q *commitQueue) init(lastSeq uint64) {
	q.lastSeq = lastSeq
	q.ready = map[uint64]*group{}
	q.publishCond = sync.NewCond(&q.publishMu)
}

// commit runs c through the write path. It returns when c is visible, has failed, or has been
// rejected.
func (q *commitQueue) commit(c *commit) error {
	q.mu.Lock()
	if q.leading {
		if c.waitStart.IsZero() {
			c.waitStart = time.Now()
		}
		q.pending = append(q.pending, c)
		q.mu.Unlock()
		if lead := <-c.wake; !lead {
			return c.err
		}
	} else {
		q.leading = true
		q.mu.Unlock()
	}
	g := q.lead(c)
	q.finishGroup(g)
	return c.err
}

// lead stages c and the pending commits as one group, and then passes leadership on.
func (q *commitQueue) lead(c *commit) *group {
	q.stageMu.Lock()
	err := q.db.stall.makeRoom(c)
	g := groupPool.Get().(*group)
	*g = group{inline: [1]*commit{c}, policy: wal.None, bytes: len(c.rep)}
	g.members = g.inline[:]
	if !errors.Is(err, ErrStalled) { // a timeout fails only c, since the others have waited less
		q.fillGroup(g, nil)
	}
	if err != nil {
		g.fail(err)
	}
	for staged := 0; staged < len(g.members) && c.err == nil; {
		staged = q.stageGroup(g, staged)
		if c.err == nil {
			// Also take commits that arrived during staging. That is faster than waking a new
			// leader for them. Take only commits with the group's policy, so that none waits for a
			// stricter sync than it asked for.
			q.fillGroup(g, &g.policy)
		}
	}
	g.lastSeq = q.lastSeq
	q.lastGroup++
	g.id = q.lastGroup
	q.stageMu.Unlock()

	q.mu.Lock()
	if len(q.pending) > 0 {
		next := q.pending[0]
		q.pending[0] = nil
		q.pending = q.pending[1:]
		q.mu.Unlock()
		next.wake <- true
	} else {
		q.leading = false
		q.mu.Unlock()
	}
	return g
}

// fillGroup moves commits from the front of the pending list to g until g is full. If only is not
// nil, fillGroup stops at the first commit with a different policy.
func (q *commitQueue) fillGroup(g *group, only *wal.Policy) {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := 0
	for n < len(q.pending) && len(g.members)+n < maxGroupMembers && g.bytes+len(q.pending[n].rep) <= maxGroupBytes &&
		(only == nil || q.pending[n].policy == *only) {
		g.bytes += len(q.pending[n].rep)
		n++
	}
	g.members = append(g.members, q.pending[:n]...)
	clear(q.pending[:n])
	if q.pending = q.pending[n:]; len(q.pending) == 0 {
		q.pending = nil
	}
}

// stageGroup assigns sequence numbers to g.members[staged:], appends their batches to the WAL and
// inserts them into the memtables. It returns the new number of staged members. The caller must
// hold stageMu.
//
// If an append fails, the whole group fails, and so does every later group in the same WAL.
func (q *commitQueue) stageGroup(g *group, staged int) int {
	db := q.db
	g.log = db.wal
	for i, m := range g.members[staged:] {
		rep, count, err := m.prepare()
		if err = cmp.Or(db.panicked.err(), err); err != nil {
			m.rejected = err
			continue
		}
		batch.SetHeader(rep, q.lastSeq+1, count)
		pos, err := g.log.Append(rep, m.policy)
		if err != nil {
			g.fail(err)
			break
		}
		g.pos = pos
		if staged+i > 0 {
			db.stall.addFollower(len(rep))
		}
		if m.policy < g.policy {
			g.policy = m.policy
		}
		mustDecode(db.mem.addBatch(rep, q.lastSeq+1, db.activeMemtable))
		q.lastSeq += uint64(count)
		g.hasOpenRange = g.hasOpenRange || len(m.open) > 0
		db.writeStats.addUser(m.userBytes)
		m.rejected = db.panicked.err()
	}
	return len(g.members)
}

// prepare returns the encoded batch to stage and its number of operations, or the reason to reject
// the commit. The caller must hold stageMu.
func (c *commit) prepare() (rep []byte, count uint32, err error) {
	for _, f := range c.families {
		if f.dropped.Load() {
			return nil, 0, f.usable()
		}
	}
	if c.precondition != nil {
		if err := c.precondition(); err != nil {
			return nil, 0, err
		}
	}
	return c.closeOpenRanges()
}

// finishGroup waits until the WAL meets g's sync policy and returns once g is published or has
// failed.
//
// If an earlier group is still unpublished, finishGroup leaves g in the ready map for that group's
// leader. Otherwise it publishes g and the consecutive ready groups after it, and wakes their
// members. Each writer is therefore woken only once, even if one sync completes many groups.
func (q *commitQueue) finishGroup(g *group) {
	g.err = g.members[0].err // a staging error applies to the whole group
	if g.err == nil && g.pos != (wal.Position{}) {
		g.err = g.log.Commit(g.pos, g.policy)
	}
	q.publishMu.Lock()
	if q.published != g.id-1 {
		q.ready[g.id] = g
		q.publishMu.Unlock()
		<-g.members[0].wake // sent by the leader of an earlier group
		return
	}
	for last := g; last != nil; last = last.next {
		q.publish(last)
		last.next = q.ready[last.id+1]
		delete(q.ready, last.id+1)
	}
	q.publishCond.Broadcast()
	q.publishMu.Unlock()
	g.wake(1) // member 0 is this goroutine
	for other := g.next; other != nil; other = other.next {
		other.wake(0)
	}
	*g = group{}
	groupPool.Put(g)
}

// publish makes g visible, or marks it as failed. g must be the next group in order, and the caller
// must hold publishMu.
func (q *commitQueue) publish(g *group) {
	if g.log != nil {
		if g.err == nil {
			g.err = q.failed // an earlier failed group left a gap in the WAL
		}
		if g.err != nil && q.failed == nil {
			q.failed = g.err
			q.db.walErrors.handle(g.err)
		}
	}
	if g.err == nil {
		q.db.visibleSeq.Store(g.lastSeq)
		if g.hasOpenRange {
			q.openRanges.Add(1)
		}
	}
	q.published = g.id
}

// wake passes g's error to its members and wakes members[from:].
func (g *group) wake(from int) {
	for i, m := range g.members {
		if g.err != nil && m.err == nil {
			m.err = g.err
		}
		if i >= from {
			m.wake <- false
		}
	}
}

// waitPublished blocks until every group up to and including id has been published or has failed.
func (q *commitQueue) waitPublished(id uint64) {
	q.publishMu.Lock()
	for q.published < id {
		q.publishCond.Wait()
	}
	q.publishMu.Unlock()
}

// newCommit returns a pooled commit for b. The caller must release it with freeCommit.
func (q *commitQueue) newCommit(b *Batch, policy wal.Policy) *commit {
	c, _ := q.commits.Get().(*commit)
	if c == nil {
		c = &commit{wake: make(chan bool, 1)}
	}
	*c = commit{batchState: b.batchState, policy: policy, waitStart: b.waitStart, wake: c.wake}
	return c
}

func (q *commitQueue) freeCommit(c *commit) {
	c.batchState, c.precondition = nil, nil
	q.commits.Put(c)
}

// waitVisible blocks until every write up to seq is published. It returns false if the WAL fails
// first.
func (q *commitQueue) waitVisible(seq uint64) bool {
	q.publishMu.Lock()
	defer q.publishMu.Unlock()
	for q.db.visibleSeq.Load() < seq && q.failed == nil {
		q.publishCond.Wait()
	}
	return q.db.visibleSeq.Load() >= seq
}
