package topology

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

const (
	// maxVerifyPasses is the number of exchanges after which a range counts as verified even if the
	// last one found differences. Each exchange gives this node all versions that any owner had
	// when it started, so the remaining differences come from concurrent writes.
	maxVerifyPasses = 3
	// maxRetryDelay caps the exponential backoff between attempts at a stage task.
	maxRetryDelay = 5 * time.Second
)

// taskID identifies the stage task for t. The ID changes whenever a node must start a new task.
// Without a change in progress, every epoch has a task of its own.
func taskID(t *core.Topology) string {
	if t.Change == nil {
		return fmt.Sprintf("epoch %d", t.Epoch)
	}
	id := t.Change.ID + " " + string(t.Change.Stage)
	if t.Change.Fenced {
		id += " (fenced)"
	}
	return id
}

// taskLoop runs the task for the current topology, and replaces it whenever the task ID changes. It
// returns when ctx is done.
func (m *Rebalancer) taskLoop(ctx context.Context) {
	last, stop := "", func() {}
	defer func() { stop() }()
	for m.opts.Scheduler.Wait(ctx, m.taskWake, sched.Forever) == nil {
		p := m.views.current.Load().placement
		if id := taskID(p.topology); id != last {
			stop()
			m.setProblem("")
			last, stop = id, m.startTask(ctx, p)
		}
	}
}

// TaskFinished reports whether this node has finished its task for the current topology.
func (m *Rebalancer) TaskFinished() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.finishedTask == taskID(m.topology())
}

func (m *Rebalancer) setProblem(problem string) { m.problem.Store(&problem) }

// Problem returns the reason why this node's task is not making progress, or "". It does not block.
func (m *Rebalancer) Problem() string {
	if p := m.problem.Load(); p != nil {
		return *p
	}
	return ""
}

// startTask runs the task for p in a goroutine and retries it until it succeeds. The returned
// function cancels the task and waits for it to exit.
func (m *Rebalancer) startTask(ctx context.Context, p *placement) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sched.WaitGroup
	running.Go(m.opts.Scheduler, func() {
		for wait := maxRetryDelay / 32; ; wait = min(2*wait, maxRetryDelay) {
			if m.attemptTask(ctx, p) == nil || sched.Sleep(ctx, m.opts.Scheduler, wait) != nil {
				return
			}
		}
	})
	return func() {
		cancel()
		running.Wait(m.opts.Scheduler)
	}
}

// attemptTask runs the task for p once, and records a failure for the node's report.
func (m *Rebalancer) attemptTask(ctx context.Context, p *placement) error {
	t, err := p.topology, m.stageTask(ctx, p)
	if err != nil && ctx.Err() == nil {
		if !IsReaping(t) { // the driver logs why reaping is blocked
			m.taskWaitLog.Do(func() { m.opts.Logger.Warn("rebalancing task is blocked; retrying", "task", taskID(t), "error", err) })
		}
		m.setProblem(err.Error())
	}
	if err == nil {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.finishedTask = taskID(t)
	}
	return err
}

// stageTask does this node's work for the topology of p, resuming from the saved progress. If no
// change is in progress, it drops unowned data and does the work for the reaping stage, if any.
func (m *Rebalancer) stageTask(ctx context.Context, p *placement) error {
	if err := m.markDirtyAfterDeadRemoval(p); err != nil {
		return err
	}
	t, self := p.topology, m.opts.Self
	c := t.Change
	if c == nil {
		if !IsReaping(t) || t.Reaping.Stage == reapMark { // the drain stage drops it again
			if err := m.dropUnowned(ctx); err != nil || !IsReaping(t) {
				return err
			}
		}
		return m.reapTask(ctx, p)
	}
	if !hasTask(c) {
		return nil
	}
	roles, err := p.roles()
	if err != nil {
		return err
	}
	m.mu.Lock()
	m.progress.beginStage(c)
	m.ranges = roles.incoming[self]
	done := m.progress.Done
	m.mu.Unlock()
	switch {
	case done:
		return nil
	case c.Stage == core.StageCleanUp:
		err = m.cleanUp(ctx, p)
	case mutants.Enabled(mutants.SkipRangeTransfer):
	case c.Stage == core.StageStream:
		err = m.forEachRange(ctx, t, m.stream)
	default:
		err = m.forEachRange(ctx, t, m.verify)
	}
	involved := roles.required(c, self) || roles.sources[self]
	if err == nil && c.Stage == core.StageVerify && involved && !m.opts.Node.Rebuilt() {
		err = errors.New("node is still rebuilding its data and cannot serve reads")
	}
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.progress.finish()
	m.setProblem("")
	return m.progress.save(m.opts.Store, core.SyncNow) // also syncs the streamed data
}

// cleanUp hands off all records and hints that do not belong on this node after the change.
func (m *Rebalancer) cleanUp(ctx context.Context, p *placement) error {
	c := p.topology.Change
	if err := m.awaitOperations(ctx, c.StageEpoch); err != nil {
		return err
	}
	if !hasMember(c.Next, m.opts.Self) {
		if err := m.prepareToLeave(ctx); err != nil {
			return err
		}
	}
	var failed error
	belongs := func(key []byte) bool { return slices.Contains(p.next.Holders(ring.TokenOf(key)), m.opts.Self) }
	for _, k := range m.opts.Hints.Backlogs() {
		failed = cmp.Or(failed, m.deliverMisplacedHints(ctx, k.Target, belongs))
	}
	if err := cmp.Or(failed, m.dropUnowned(ctx)); err != nil {
		return err
	}
	return recovery.MarkHandOff(m.opts.Store, c.StageEpoch)
}

// deliverMisplacedHints delivers the hints for target whose keys do not belong on this node, and
// returns an error if some remain. Hinted handoff would wait for a target that is down, even if it
// no longer owns those keys.
func (m *Rebalancer) deliverMisplacedHints(ctx context.Context, target uint64, belongs func(key []byte) bool) error {
	check := func() error {
		return m.opts.Hints.Scan(target, func(key []byte) error {
			if belongs(key) {
				return nil
			}
			return fmt.Errorf("node still has undelivered hints for %s", nameOf(m.topology(), target))
		})
	}
	if check() == nil {
		return nil
	}
	return cmp.Or(m.deliverHints(ctx, target, belongs), check())
}

// markDirtyAfterDeadRemoval marks ranges dirty after the end of a change that removed dead nodes. A
// dead node may have held the only hint or dirty slot for a write that some owner lacks. The
// marking waits for the end of the change, because a write could rely on the dead node until then.
// Each node marks the ranges of which it is the first owner, so the whole ring is covered.
func (m *Rebalancer) markDirtyAfterDeadRemoval(p *placement) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	epoch := p.topology.DeadRemovedEpoch
	if epoch <= m.progress.DeadRemovedEpoch || m.opts.Dirty == nil {
		return nil
	}
	var own []ring.Span
	for _, s := range p.old.SegmentsOf(m.opts.Self) {
		if s.Nodes[0] == m.opts.Self {
			own = append(own, s.Span())
		}
	}
	if err := m.opts.Dirty.MarkRange(own...); err != nil {
		return err
	}
	m.progress.DeadRemovedEpoch = epoch
	// Written after the marks, so it cannot survive without them.
	return m.progress.save(m.opts.Store, core.SyncLater)
}

// forEachRange calls do concurrently for each incoming range that is not done yet, and saves the
// progress after each. A range whose old owners are not ready does not hold up the others.
// forEachRange returns the error of the first range that has failed.
func (m *Rebalancer) forEachRange(ctx context.Context, t *core.Topology, do func(context.Context, antientropy.SharedRange) (size dataSize, err error)) error {
	var pending []int
	var owners []uint64
	work := 0.0
	m.mu.Lock()
	for i, p := range m.ranges {
		if !m.progress.isDone(i) {
			pending = append(pending, i)
			owners = append(owners, p.Nodes...)
			work += p.Share()
		}
	}
	m.mu.Unlock()
	if len(pending) == 0 {
		return nil
	}
	if err := m.awaitOperations(ctx, t.Change.StageEpoch); err != nil { // this node may be an old owner
		return err
	}
	notReady := m.checkFenced(ctx, t, union(owners))
	failures := make([]error, len(m.ranges))
	meter := m.opts.Meters.Start(string(t.Change.Stage), work)
	defer meter.Stop()
	ready := slices.DeleteFunc(pending, func(i int) bool {
		for _, id := range m.ranges[i].Nodes {
			failures[i] = cmp.Or(failures[i], notReady[id])
		}
		return failures[i] != nil
	})
	g, ctx := sched.NewGroup(ctx, m.opts.Scheduler, transfer.Concurrency)
	for _, group := range ring.GroupByChunk(ready, func(i int) uint64 { return m.ranges[i].First }) {
		g.Go(func() (err error) {
			m.prefetch(ctx, t, group)
			for _, i := range group {
				var size dataSize
				size, failures[i] = do(ctx, m.ranges[i])
				switch {
				case failures[i] == nil:
					meter.Add(m.ranges[i].Share(), size.Bytes)
					err = m.finishRange(i, size)
				case errors.Is(failures[i], core.ErrDiskFull): // the other ranges would be fetched in vain
					err = failures[i]
				}
				if err = cmp.Or(err, ctx.Err()); err != nil {
					break
				}
			}
			return err
		})
	}
	return cmp.Or(g.Wait(), cmp.Or(failures...))
}

func (m *Rebalancer) finishRange(i int, size dataSize) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.progress.markDone(i, size)
	m.setProblem("")
	return m.progress.save(m.opts.Store, core.SyncLater)
}

// prefetch copies the records of some incoming ranges together, if this node is joining. A member
// has its own records between those ranges.
func (m *Rebalancer) prefetch(ctx context.Context, t *core.Topology, indexes []int) {
	if t.Change.Stage != core.StageStream || hasMember(t.Members, m.opts.Self) || ctx.Err() != nil {
		return
	}
	var ranges []antientropy.SharedRange
	for _, i := range indexes {
		p := m.ranges[i]
		ranges = append(ranges, antientropy.SharedRange{Span: p.Span, Nodes: append([]uint64{m.opts.Self}, p.Nodes...)})
	}
	antientropy.Prefetch(ctx, m.opts.Transport, ranges, antientropy.Options{
		Sync: core.SyncLater, Throttle: m.opts.Pacer.Throttle, Scheduler: m.opts.Scheduler, Local: m.local(),
	})
}

// local describes this node as the receiver of its incoming ranges.
func (m *Rebalancer) local() antientropy.Local {
	return antientropy.Local{Node: m.opts.Self, Data: m.opts.Replica, Pacer: m.opts.Pacer, Registers: true}
}

// checkFenced returns an error for each of the given nodes that may still execute a request from
// before the current stage of the change in t. The stages do not wait for a coordinator that is
// down, so the old owners must refuse its writes. checkFenced polls a reachable node for about four
// times Options.Interval before it reports that node.
func (m *Rebalancer) checkFenced(ctx context.Context, t *core.Topology, ids []uint64) map[uint64]error {
	nodes := slices.DeleteFunc(allNodes(t), func(n core.Member) bool {
		_, ok := slices.BinarySearch(ids, n.ID)
		return !ok
	})
	failures := map[uint64]error{}
	for wait := m.opts.Interval / 8; ; wait *= 2 {
		reports := m.collectReports(ctx, t, nodes)
		nodes = slices.DeleteFunc(nodes, func(n core.Member) bool {
			r := reports[n.ID]
			reason := adoptionProblem(t.Change, r)
			failures[n.ID] = nil
			if reason != "" {
				failures[n.ID] = fmt.Errorf("waiting for %s: %s", n.Name, reason)
			}
			return failures[n.ID] == nil || r.Epoch == 0
		})
		if len(nodes) == 0 || wait > 2*m.opts.Interval || sched.Sleep(ctx, m.opts.Scheduler, wait) != nil {
			return failures
		}
	}
}

// stream copies the records and the registers of a range from its old owners. It returns the size
// of the range. It fails while an old owner is rebuilding, because no later stage copies the
// registers that this owner restores.
func (m *Rebalancer) stream(ctx context.Context, p antientropy.SharedRange) (size dataSize, err error) {
	size, _, err = m.fetchRecords(ctx, p)
	// The copy of the registers is safe because, by the time they are read, the old owners no
	// longer accept requests from before the change.
	copier := antientropy.RegisterCopier{
		Transport: m.opts.Transport, To: m.opts.Replica, Throttle: m.opts.Pacer.Throttle,
	}
	for _, from := range p.Nodes {
		if err == nil {
			_, err = copier.Copy(ctx, from, core.KeysRequest{First: p.First, Last: p.Last, Source: core.FromComplete})
		}
	}
	return size, err
}

// verify repeats the exchange for a range until it finds no difference, at most maxVerifyPasses
// times. It returns the size of the range.
func (m *Rebalancer) verify(ctx context.Context, p antientropy.SharedRange) (size dataSize, err error) {
	m.mu.Lock()
	streamed := m.progress.Streamed
	m.mu.Unlock()
	// The node lost its store after streaming. An exchange would restore the records but not the
	// registers.
	if !streamed {
		if size, err = m.stream(ctx, p); err != nil {
			return size, err
		}
	}
	for range maxVerifyPasses {
		differed := false
		if size, differed, err = m.fetchRecords(ctx, p); err != nil || !differed {
			break
		}
	}
	return size, err
}

// fetchRecords gives this node the records of the old owners, whose disks may be full. It returns
// the size of the range on the node that had the most of it, and whether any record was sent.
func (m *Rebalancer) fetchRecords(ctx context.Context, p antientropy.SharedRange) (size dataSize, differed bool, err error) {
	r, err := m.exchange(ctx, p.First, p.Last, p.Nodes, p.Nodes, m.local())
	return dataSize{r.RangeKeys, r.RangeBytes}, r.Sent > 0, err
}

// exchange repairs a token range between this node and others. It marks the range dirty if a node
// in maySkip has no space for its part.
func (m *Rebalancer) exchange(ctx context.Context, first, last uint64, others, maySkip []uint64, local antientropy.Local) (antientropy.Report, error) {
	r, err := antientropy.Exchange(ctx, m.opts.Transport, append([]uint64{m.opts.Self}, others...), first, last, antientropy.Options{
		Sync: core.SyncLater, Throttle: m.opts.Pacer.Throttle, Scheduler: m.opts.Scheduler, ConcurrentWrites: true, MaySkip: maySkip, Local: local,
	})
	if err == nil && len(r.Skipped) > 0 && m.opts.Dirty != nil {
		err = m.opts.Dirty.MarkRange(ring.Span{First: first, Last: last})
	}
	return r, err
}

// dropUnowned deletes the data that this node stores but does not own, after pushing it to the
// owners. It pins the view throughout, so that a new change cannot start streaming a range to this
// node while the range is being deleted. A segment whose owners are not all up does not hold up the
// others. dropUnowned returns the error of the first segment that has failed.
func (m *Rebalancer) dropUnowned(ctx context.Context) error {
	h := m.views.acquire()
	defer h.release()
	if _, known := h.accepts[m.opts.Self]; !h.view.Steady() || !known {
		return nil
	}
	g, _ := sched.NewGroup(ctx, m.opts.Scheduler, transfer.Concurrency) // a failed segment must not cancel the others
	for _, run := range unownedSegments(h.view.ReadRing(), m.opts.Self) {
		// Ranges are addressed by the high 64 bits of tokens, and the value at either end may be
		// shared with a segment that this node owns. Leave those two values alone.
		first, last := run[0].First.Hi, run[len(run)-1].Last.Hi
		if run[0].First != (ring.Token{}) {
			first++
		}
		if last != math.MaxUint64 {
			last--
		}
		for more := first <= last; more; {
			token, found, err := m.firstToken(first, last)
			if err = cmp.Or(err, ctx.Err()); err != nil {
				_ = g.Wait() // the running hand-offs need the view
				return err
			}
			if !found {
				break
			}
			s := ring.Overlapping(run, token, token)[0]
			start, end := max(first, s.First.Hi), min(last, s.Last.Hi)
			g.Go(func() error { return m.handOff(ctx, h.topology, s.Nodes, start, end) })
			first, more = end+1, end < last
		}
	}
	return g.Wait()
}

// handOff sends this node's records in a token range to its owners, makes them durable there, and
// then deletes the local copy.
//
// Full nodes must not wait for each other to free space. At the end of a change, the new owners
// have copied the range already, so one owner with space suffices. The exception is a node that
// leaves, because its dirty marks leave with it.
func (m *Rebalancer) handOff(ctx context.Context, t *core.Topology, owners []uint64, first, last uint64) error {
	if i := slices.IndexFunc(owners, m.down); i >= 0 {
		return fmt.Errorf("waiting for %s: node is down", nameOf(t, owners[i]))
	}
	maySkip := []uint64{m.opts.Self}
	if t.Change != nil && hasMember(t.Change.Next, m.opts.Self) {
		maySkip = append(maySkip, owners...)
	}
	r, err := m.exchange(ctx, first, last, owners, maySkip, antientropy.Local{})
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(owners, func(id uint64) bool { return !slices.Contains(r.Skipped, id) }) {
		return fmt.Errorf("hand off records to %s: %w", nameOf(t, owners[0]), core.ErrDiskFull)
	}
	for _, id := range owners {
		// An empty page with SyncNow syncs all earlier writes on the owner, including those of a
		// previous attempt that failed.
		if _, err := m.opts.Transport.MergePage(ctx, id, &core.MergePageRequest{Sync: core.SyncNow}); err != nil {
			return fmt.Errorf("sync the records handed off to %s: %w", nameOf(t, id), err)
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return m.opts.Replica.DeleteRange(first, last)
}

// unownedSegments returns the segments of r that node self does not own, grouped into runs of
// adjacent segments.
func unownedSegments(r *ring.Ring, self uint64) (runs [][]ring.Segment) {
	all := r.Segments()
	for _, own := range r.SegmentsOf(self) {
		i, _ := slices.BinarySearchFunc(all, own.First, func(s ring.Segment, t ring.Token) int { return s.First.Compare(t) })
		if i > 0 {
			runs = append(runs, all[:i])
		}
		all = all[i+1:]
	}
	if len(all) > 0 {
		runs = append(runs, all)
	}
	return runs
}

// firstToken returns the lowest token in a range for which this node stores a record or a register.
func (m *Rebalancer) firstToken(first, last uint64) (token uint64, found bool, err error) {
	stop := errors.New("found")
	for _, prefix := range [][]byte{core.DataPrefix(), core.RegisterPrefix()} {
		lower, upper := core.TokenBounds(prefix, first, last)
		if err := m.opts.Store.Scan(lower, upper, func(key, _ []byte) error {
			var token [8]byte // pads a truncated key, which the handoff reports later
			copy(token[:], key[len(prefix):])
			last = min(last, binary.BigEndian.Uint64(token[:]))
			found = true
			return stop
		}); err != nil && !errors.Is(err, stop) {
			return 0, false, err
		}
	}
	return last, found, nil
}
