package topology

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hint"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// DefaultRate is how many bytes a second a node gets by moves at most.
const DefaultRate = 64 << 20

// Options of a Mover. Those without a default are required.
type Options struct {
	Self    uint64
	Store   core.Store
	Replica *replica.Replica // of Store
	Hints   *hint.Hints      // of Store
	// Dirty, of Store, is what may differ: it is compared before the node leaves. When a change has taken out a dead one all is marked, and
	// when a hint is handed over that other owners may lack, its token. nil: nobody compares.
	Dirty     *antientropy.DirtySet
	Meta      core.MetaStore
	Transport core.Transport
	// Liveness is this node's opinion of others.
	Liveness func(node uint64) core.Liveness
	// QueryStage asks another node's Stage.
	QueryStage func(ctx context.Context, m core.Member, r *api.StageRequest) (*api.StageResponse, error)
	// PersistEpoch notes an epoch, durably, before the node tells anybody that it has it: behind a restart it must take no requests of
	// older ones to its registers. nil: there are none.
	PersistEpoch func(epoch uint64) error
	// Rebuilt says whether this node's reads count: else they must not be asked for by a switch. nil: they do.
	Rebuilt func() bool
	// CanLeave says why this node cannot leave yet, such as that it still keeps ring metadata; it is asked again and again.
	// nil: it can, once it has handed over its data.
	CanLeave func() error
	// Rate is how many bytes of keys and values a second the node is given at most; 0 is DefaultRate.
	Rate int64
	// Interval is how often the owner of a change asks how far it is; 0 is 250 ms.
	Interval time.Duration
	// ReapAfter is how long a record has been dead, by Now, before this node reaps it, and how far apart it begins rounds; 0 is DefaultReapAfter.
	ReapAfter time.Duration
	Now       func() time.Time // nil: time.Now
	// OnReap hears of each record that is reaped, as replica.Reap says. nil: nobody listens.
	OnReap func(key []byte, record core.Record)
	// Serial has one request made at a time, always in the same order: for simulations.
	Serial bool
	Logger *slog.Logger // nil: none
}

// Rebalancer is a node's part in changes of owners, and in reaping. All methods may be called by many goroutines at once.
type Rebalancer struct {
	opts  Options
	views views
	pace  *rate.Limiter
	wake  chan struct{} // holds one where there is a topology that work has not seen
	turn  chan struct{} // likewise for drive

	started time.Time
	stuck   rate.Sometimes // says for what reaping waits

	mu      sync.Mutex // guards what follows
	at      progress
	part    []piece // of the stage that at is of
	trouble string
	plans   plans
	reaper  reaper
}

// New returns the mover of a node.
func New(opts Options) (*Rebalancer, error) {
	if opts.Rate == 0 {
		opts.Rate = DefaultRate
	}
	if opts.Interval == 0 {
		opts.Interval = 250 * time.Millisecond
	}
	if opts.ReapAfter == 0 {
		opts.ReapAfter = DefaultReapAfter
	}
	if opts.Now == nil {
		opts.Now = time.Now
	}
	if opts.OnReap == nil {
		opts.OnReap = func([]byte, core.Record) {}
	}
	if opts.PersistEpoch == nil {
		opts.PersistEpoch = func(uint64) error { return nil }
	}
	if opts.Rebuilt == nil {
		opts.Rebuilt = func() bool { return true }
	}
	if opts.CanLeave == nil {
		opts.CanLeave = func() error { return nil }
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	m := &Rebalancer{opts: opts, wake: make(chan struct{}, 1), turn: make(chan struct{}, 1)}
	m.started, m.stuck.Interval = opts.Now(), 10*time.Minute
	m.pace = rate.NewLimiter(rate.Limit(opts.Rate), int(max(opts.Rate/8, 1)))
	var err error
	m.at, err = loadProgress(opts.Store)
	return m, err
}

// Adopt makes t, unless a newer one is known, the topology of what begins from now on, and goes on with this node's
// part in its change.
func (m *Rebalancer) Adopt(t *core.Topology) error {
	if err := m.opts.PersistEpoch(t.Epoch); err != nil {
		return err
	}
	newer, err := m.views.adopt(t)
	if !newer {
		return err
	}
	for _, c := range []chan struct{}{m.wake, m.turn} {
		select {
		case c <- struct{}{}:
		default:
		}
	}
	return nil
}

// View returns where keys lie for an operation that begins now; release tells that it has ended. A topology must have
// been adopted.
func (m *Rebalancer) View() (v *ring.View, release func()) {
	h := m.views.enter()
	return h.view, h.release
}

// Admit lets a request of another node in, as transport.ServerOptions says.
func (m *Rebalancer) Admit(from, epoch uint64) (release func(), err error) {
	return m.views.admit(from, epoch)
}

// CanServe says why this node must carry out no operations: no change waits for it, as for one that has left, is taken out as dead, or is to join
// later. So what it holds may be old, or where it thinks that keys lie; and what a write has left undone nobody may hear from it.
func (m *Rebalancer) CanServe() error {
	h := m.views.current.Load()
	if h == nil || h.serve[m.opts.Self] {
		return nil
	}
	t := h.topology
	switch takes, known := h.takes[m.opts.Self]; {
	case !known:
		return fmt.Errorf("this node has left the cluster: epoch %d does not know it: %w", t.Epoch, core.ErrRefused)
	case !takes:
		return fmt.Errorf("change %s takes node %s out as dead: %w", t.Change.ID, nameOf(t, m.opts.Self), core.ErrRefused)
	}
	return fmt.Errorf("change %s goes on without node %s, which is to join later: %w", t.Change.ID, nameOf(t, m.opts.Self), core.ErrRefused)
}

// OldestEpoch is the epoch of the oldest view under which something goes on, or may begin.
func (m *Rebalancer) OldestEpoch() uint64 { return m.views.oldest() }

// CanAcceptWrites says why this node must begin no put, and keep nothing for others: it has handed over all that, or does so, or nobody would take
// it from it.
func (m *Rebalancer) CanAcceptWrites() error {
	if err := m.CanServe(); err != nil {
		return err
	}
	if t := m.topology(); t != nil && t.Change != nil && t.Change.Stage == core.StageCleanUp && !in(t.Change.Next, m.opts.Self) && in(t.Members, m.opts.Self) {
		return fmt.Errorf("this node leaves the cluster, another must do it: %w", core.ErrRefused)
	}
	return nil
}

// topology is the one adopted last; nil: there is none.
func (m *Rebalancer) topology() *core.Topology {
	if h := m.views.current.Load(); h != nil {
		return h.topology
	}
	return nil
}

// group is for what goes on side by side, so many at most; -1 is no limit.
func (m *Rebalancer) group(ctx context.Context, limit int) (*errgroup.Group, context.Context) {
	g, ctx := errgroup.WithContext(ctx)
	if m.opts.Serial {
		limit = 1
	}
	g.SetLimit(limit)
	return g, ctx
}

// Run carries out the node's part in changes, and drives those that it owns, until ctx ends.
func (m *Rebalancer) Run(ctx context.Context) {
	var all sync.WaitGroup
	all.Go(func() { m.work(ctx) })
	all.Go(func() { m.drive(ctx) })
	all.Go(func() { m.keepReaping(ctx) })
	all.Wait()
}

// DeliverHint gives what this node keeps of a key for target to whom it belongs by now: target, or, where owners change or
// target is none of them, all owners. They have it on their devices then, since this node forgets it. An error says that not all do.
//
// Where this node was the first to store a write and its answer was lost, no other node has it, and what the coordinator noted may have been
// compared before target had it. So that the owners may differ is noted here, once it has.
func (m *Rebalancer) DeliverHint(ctx context.Context, target uint64, key []byte, record core.Record) error {
	h := m.views.enter()
	if h == nil {
		return errors.New("no topology is known yet")
	}
	defer h.release()
	token := ring.TokenOf(key)
	seats := h.view.Replicas(token)
	alone := false
	if h.view.Steady() {
		if i := slices.IndexFunc(seats, func(s ring.Replica) bool { return s.Node == target }); i >= 0 {
			alone = m.opts.Dirty != nil && m.stoodIn(seats, record)
			seats = seats[i : i+1]
		}
	}
	g, ctx := m.group(ctx, -1)
	for _, s := range seats {
		if !h.takes[s.Node] {
			continue // the change takes it out as dead
		}
		g.Go(func() error {
			if err := m.opts.Transport.Merge(ctx, s.Node, &core.MergeRequest{Key: key, Record: record, Sync: core.SyncNow}); err != nil {
				return fmt.Errorf("%s: %w", nameOf(h.topology, s.Node), err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil || !alone {
		return err
	}
	return m.opts.Dirty.Mark(token.Hi)
}

// stoodIn reports whether this node, which is none of the owners, was the first to store something of a record.
func (m *Rebalancer) stoodIn(owners []ring.Replica, record core.Record) bool {
	return !slices.ContainsFunc(owners, func(s ring.Replica) bool { return s.Node == m.opts.Self }) &&
		slices.ContainsFunc(record, func(s distrib.Sibling) bool { return s.Dot.Node == m.opts.Self })
}

// giveAway hands over all that this node keeps for others, and waits until what it knows to differ was compared: once nothing goes on
// here that may add to either.
func (m *Rebalancer) giveAway(ctx context.Context, since uint64) error {
	if oldest := m.views.oldest(); oldest < since {
		return fmt.Errorf("operations of epoch %d go on", oldest)
	}
	for _, k := range m.opts.Hints.Backlogs() {
		_, err := m.opts.Hints.Drain(ctx, k.Target, func(key []byte, record core.Record) error {
			return m.DeliverHint(ctx, k.Target, key, record)
		})
		if err != nil {
			return err
		}
	}
	if m.opts.Dirty != nil && m.opts.Dirty.Count() > 0 {
		return errors.New("what may differ between others is compared first")
	}
	return nil
}

// wait gives so many bytes their turn.
func (m *Rebalancer) wait(ctx context.Context, bytes int) error {
	for bytes > 0 {
		n := min(bytes, m.pace.Burst())
		if err := m.pace.WaitN(ctx, n); err != nil {
			return err
		}
		bytes -= n
	}
	return nil
}
