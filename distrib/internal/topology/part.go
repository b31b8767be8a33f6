package topology

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

const (
	// abreast is how many pieces a node is given at the same time.
	abreast = 4
	// rounds is how often a piece is compared until it counts as verified though something differed: each round gives
	// all nodes what any of them held when it began, so what still differs is being written.
	rounds = 3
	// again bounds how long a part that failed waits until it is tried again.
	again = 5 * time.Second
)

// piece is a range that this node gets, by the top halves of its tokens, both included.
type piece struct {
	first, last uint64
	from        []uint64
}

// pieces are what node self gets by the change of t.
func pieces(t *core.Topology, self uint64) (list []piece, err error) {
	all, err := gains(t, t.Change.Next, t.Change.Dead)
	if err != nil {
		return nil, err
	}
	for _, g := range all {
		if g.To == self {
			for _, p := range splitAtWrap(g.Range) {
				list = append(list, piece{p[0], p[1], g.From})
			}
		}
	}
	return list, nil
}

// partOf names what nodes have to do by t.
func partOf(t *core.Topology) string {
	if t.Change == nil {
		return fmt.Sprintf("sweep %d", t.Epoch)
	}
	return t.Change.ID + " " + string(t.Change.Stage)
}

// work carries out the node's part in one stage after the other, until ctx ends.
func (m *Rebalancer) work(ctx context.Context) {
	last, stop := "", func() {}
	defer func() { stop() }()
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.wake:
		}
		t := m.topology()
		if part := partOf(t); part != last {
			stop()
			m.setTrouble("")
			last, stop = part, m.start(ctx, t)
		}
	}
}

// TaskID names what this node has to do now.
func (m *Rebalancer) TaskID() string { return partOf(m.topology()) }

// RunTask does that, going on where it was. It is to be called again after an error, and ended and called again when Part has
// changed: Run does so.
func (m *Rebalancer) RunTask(ctx context.Context) error { return m.try(ctx, m.topology()) }

func (m *Rebalancer) setTrouble(what string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.trouble = what
}

// start begins the part in a stage. The function that it returns ends it, and waits for that.
func (m *Rebalancer) start(ctx context.Context, t *core.Topology) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for wait := again / 32; ; wait = min(2*wait, again) {
			if err := m.try(ctx, t); err == nil || ctx.Err() != nil {
				return
			}
			select {
			case <-time.After(wait):
			case <-ctx.Done():
			}
		}
	}()
	return func() { cancel(); <-ended }
}

// try does the part in a stage, and notes why it does not go on.
func (m *Rebalancer) try(ctx context.Context, t *core.Topology) error {
	err := m.carryOut(ctx, t)
	if err != nil && ctx.Err() == nil {
		if !IsReaping(t) { // who drives that says for what it waits
			m.opts.Logger.Warn("change of owners waits", "part", partOf(t), "error", err)
		}
		m.setTrouble(err.Error())
	}
	return err
}

// carryOut does the part in a stage, going on where it was.
func (m *Rebalancer) carryOut(ctx context.Context, t *core.Topology) error {
	if err := m.missDead(t); err != nil {
		return err
	}
	if t.Change == nil {
		if err := m.sweep(ctx); err != nil || !IsReaping(t) {
			return err
		}
		return m.reap(ctx, t)
	}
	if !works(t.Change.Stage) {
		return nil
	}
	list, err := pieces(t, m.opts.Self)
	if err != nil {
		return err
	}
	m.mu.Lock()
	m.at.of(t.Change)
	m.part = list
	done := m.at.Done
	m.mu.Unlock()
	switch {
	case done:
		return nil
	case mutants.Enabled(mutants.SkipRangeTransfer) && t.Change.Stage != core.StageCleanUp:
	case t.Change.Stage == core.StageStream:
		err = m.each(ctx, m.stream)
	case t.Change.Stage == core.StageVerify:
		err = m.each(ctx, m.verify)
	default:
		if !in(t.Change.Next, m.opts.Self) {
			err = errors.Join(m.opts.CanLeave(), m.giveAway(ctx, t.Change.StageEpoch))
		}
		if err == nil {
			err = m.sweep(ctx)
		}
	}
	if err == nil && t.Change.Stage == core.StageVerify && !m.opts.Rebuilt() {
		err = errors.New("its reads do not count yet, since it is being refilled")
	}
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.at.end()
	m.trouble = ""
	m.at.Dead = t.Change.Stage == core.StageCleanUp && len(t.Change.Dead) > 0
	return m.at.save(m.opts.Store, core.SyncNow) // and with it all that came
}

// missDead notes that all may differ when a change is over that took out dead nodes: what others lack one of them may have known alone,
// by a hint or a dirty slot. Until then a write might still have counted on it. Each range is noted by its first owner.
func (m *Rebalancer) missDead(t *core.Topology) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.at.Dead || m.opts.Dirty == nil || t.Change != nil && t.Change.ID == m.at.Change {
		return nil
	}
	h := m.views.enter()
	defer h.release()
	var own []antientropy.TokenRange
	for _, s := range h.view.ReadRing().Segments() {
		if s.Nodes[0] == m.opts.Self {
			own = append(own, antientropy.TokenRange{First: s.First.Hi, Last: s.Last.Hi})
		}
	}
	if err := m.opts.Dirty.MarkRange(own...); err != nil {
		return err
	}
	m.at.Dead = false
	return m.at.save(m.opts.Store, core.SyncLater) // behind the marks
}

// each does what is to be done with each piece that is not done yet.
func (m *Rebalancer) each(ctx context.Context, do func(context.Context, piece) (has amount, err error)) error {
	g, ctx := m.group(ctx, abreast)
	for i, p := range m.part {
		m.mu.Lock()
		done := m.at.has(i)
		m.mu.Unlock()
		if done {
			continue
		}
		g.Go(func() error {
			has, err := do(ctx, p)
			if err != nil {
				return err
			}
			m.mu.Lock()
			defer m.mu.Unlock()
			m.at.mark(i, has)
			m.trouble = ""
			return m.at.save(m.opts.Store, core.SyncLater)
		})
	}
	return g.Wait()
}

// stream gives this node all of a piece, and its registers, and returns what it has of it then.
func (m *Rebalancer) stream(ctx context.Context, p piece) (has amount, err error) {
	has, _, err = m.exchange(ctx, p.first, p.last, p.from)
	for _, from := range p.from {
		if err == nil {
			err = antientropy.CopyRegisters(ctx, m.opts.Transport, from, p.first, p.last, m.wait, m.adopt)
		}
	}
	return has, err
}

// adopt takes over what an owner has accepted in a register. When it is asked no request of before the change is taken any more.
func (m *Rebalancer) adopt(key, state []byte) error {
	_, err := m.opts.Replica.Adopt(key, state)
	return err
}

// verify compares a piece until nothing differs, but for what is being written, and returns what this node has of it then.
func (m *Rebalancer) verify(ctx context.Context, p piece) (has amount, err error) {
	m.mu.Lock()
	given := m.at.Given
	m.mu.Unlock()
	if !given { // comparing would bring the records back, and not the registers
		if has, err = m.stream(ctx, p); err != nil {
			return has, err
		}
	}
	for range rounds {
		differed := false
		if has, differed, err = m.exchange(ctx, p.first, p.last, p.from); err != nil || !differed {
			break
		}
	}
	return has, err
}

// exchange makes this node and others hold the same, and returns what this one has then: what came for a key that it had is counted
// beside that.
func (m *Rebalancer) exchange(ctx context.Context, first, last uint64, others []uint64) (has amount, differed bool, err error) {
	var keys, bytes atomic.Int64
	r, err := antientropy.Exchange(ctx, m.opts.Transport, append([]uint64{m.opts.Self}, others...), first, last, antientropy.Options{
		Sync: core.SyncLater, Throttle: m.wait, Serial: m.opts.Serial, ConcurrentWrites: true,
		OnSend: func(node uint64, n int) {
			if node == m.opts.Self {
				keys.Add(1)
				bytes.Add(int64(n))
			}
		},
	})
	return amount{r.InitialKeys + int(keys.Load()), r.InitialBytes + bytes.Load()}, r.Sent > 0, err
}

// sweep removes what this node holds and does not own, once its owners have it. It holds the view, so that no change
// goes on that gives the node what is being removed.
func (m *Rebalancer) sweep(ctx context.Context) error {
	h := m.views.enter()
	defer h.release()
	if !h.view.Steady() || !in(everybody(h.topology), m.opts.Self) {
		return nil
	}
	for _, run := range unowned(h.view.ReadRing(), m.opts.Self) {
		first, last := run[0].First.Hi, run[len(run)-1].Last.Hi
		if some, err := m.holds(first, last); err != nil || !some {
			if err != nil {
				return err
			}
			continue
		}
		if err := m.handOver(ctx, run); err != nil {
			return err
		}
		// Of a token's top half at either end, the neighbour may own a part: so little stays.
		if run[0].First != (ring.Token{}) {
			first++
		}
		if run[len(run)-1].Last.Hi != math.MaxUint64 {
			last--
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if first <= last {
			if err := m.opts.Replica.DeleteRange(first, last); err != nil {
				return err
			}
		}
	}
	return nil
}

// handOver gives the owners of stretches what this node holds of them, durably: it is about to be removed here.
func (m *Rebalancer) handOver(ctx context.Context, run []ring.Segment) error {
	var owners []uint64 // that may have been given something
	for _, s := range run {
		some, err := m.holds(s.First.Hi, s.Last.Hi)
		if err == nil && some {
			_, _, err = m.exchange(ctx, s.First.Hi, s.Last.Hi, s.Nodes)
		}
		if err != nil {
			return err
		}
		for _, id := range s.Nodes {
			if some && !slices.Contains(owners, id) {
				owners = append(owners, id)
			}
		}
	}
	for _, id := range owners {
		// Nothing that is to be synced syncs what came before it, now or at a try that failed.
		if err := m.opts.Transport.Merge(ctx, id, &core.MergeRequest{Key: settleKey, Sync: core.SyncNow}); err != nil {
			return fmt.Errorf("what node %d was given is not known to be durable: %w", id, err)
		}
	}
	return nil
}

// settleKey is of requests that change nothing.
var settleKey = []byte("settle")

// unowned are the stretches of a ring that a node does not own, those side by side together.
func unowned(r *ring.Ring, self uint64) (runs [][]ring.Segment) {
	apart := true
	for _, s := range r.Segments() {
		own := false
		for _, id := range s.Nodes {
			own = own || id == self
		}
		switch {
		case own:
			apart = true
			continue
		case apart:
			runs = append(runs, nil)
		}
		apart = false
		runs[len(runs)-1] = append(runs[len(runs)-1], s)
	}
	return runs
}

// holds reports whether this node has something of a range.
func (m *Rebalancer) holds(first, last uint64) (bool, error) {
	found := errors.New("found")
	lower, upper := core.TokenBounds(core.DataPrefix(), first, last)
	err := m.opts.Store.Scan(lower, upper, func(_, _ []byte) error { return found })
	if errors.Is(err, found) {
		return true, nil
	}
	return false, err
}
