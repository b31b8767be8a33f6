package topology

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
)

// Options configures a Rebalancer. A field is required unless its comment gives a default or says
// that it is optional.
type Options struct {
	Self    uint64
	Node    Node
	Store   core.Store
	Replica *replica.Replica // backed by Store
	Hints   *hint.Hints      // backed by Store
	// Dirty is the node's set of slots that need repair. A leaving node waits until the set is
	// empty. The Rebalancer adds to it after a change has removed a dead node, and after it
	// delivers a hint that the other owners may lack. Dirty is optional if nothing runs repairs.
	Dirty     *antientropy.DirtySet
	Meta      core.MetaStore
	Transport core.Transport
	// Meters, if set, receives the progress of the stage tasks.
	Meters *transfer.Meters
	// Liveness returns the local failure detector's status for a node.
	Liveness func(node uint64) core.Liveness
	// QueryStage calls the Stage RPC of another node.
	QueryStage func(ctx context.Context, m core.Member, r *api.StageRequest) (*api.StageResponse, error)
	// Pacer limits the bytes of keys and values that this node transfers for rebalancing or reads
	// for reaping. The default allows transfer.DefaultRate.
	Pacer transfer.Pacer
	// Interval is how often the driver of a change polls the participants. The default is 250 ms.
	Interval time.Duration
	// ReapAfter is the minimum age of a tombstone before this node reaps it, and also the interval
	// between reaping rounds. The default is DefaultReapAfter.
	ReapAfter time.Duration
	// Time provides the time for reaping. The default trusts the system's clock.
	Time       *clockoffset.Monitor
	Placements *Placements     // optional
	Scheduler  sched.Scheduler // optional
	Logger     *slog.Logger    // optional
}

// Node is the server to which a Rebalancer belongs.
type Node interface {
	// PersistEpoch durably records an epoch before the node adopts and reports it. The node needs
	// the record to keep refusing register requests from older epochs after a restart.
	PersistEpoch(epoch uint64) error
	// Rebuilt reports whether this node has all of its data and may serve reads. The verify stage
	// and the mark stage do not finish until it returns true.
	Rebuilt() bool
	// CanRemoveDead returns an error if a change could not finish without the given nodes.
	CanRemoveDead(ctx context.Context, dead []uint64) error
	// CanLeave returns an error if this node must not leave yet, for example because it is still a
	// member of the metadata store. It is polled during the clean-up stage.
	CanLeave() error
	// UpdateRegister makes the register of a key decide a value that includes the key's eventual
	// writes. See replica.Reaper.MarkDead.
	UpdateRegister(ctx context.Context, key []byte) error
	// OnReap is called with each reaped key. See replica.Reaper.Reap.
	OnReap(key []byte, record core.Record)
}

// Rebalancer runs one node's share of topology changes and of tombstone reaping. It also tracks the
// views that the node's operations have pinned. It is safe for concurrent use.
type Rebalancer struct {
	opts       Options
	views      viewSet
	taskWake   chan struct{} // signals a new topology to taskLoop
	driverWake chan struct{} // signals a new topology to driveLoop

	started     time.Time
	reapWaitLog rate.Sometimes // rate-limits the log line about blocked reaping
	taskWaitLog rate.Sometimes // and the one about a blocked stage task
	changePoll  stagePoll      // used only by driveLoop
	reapPoll    stagePoll      // used only by reapLoop

	// problem is not guarded by mu, which is held during writes to a store that may hang.
	problem atomic.Pointer[string]

	mu           sync.Mutex // guards the fields below
	progress     progress
	ranges       []antientropy.SharedRange // incoming ranges, indexed like progress.Ranges
	finishedTask string                    // the taskID of the last task that succeeded
	planSizes    planSizeCache
	reaping      reapProgress
}

// New returns a Rebalancer that resumes from the progress saved in opts.Store.
func New(opts Options) (*Rebalancer, error) {
	if opts.Pacer.Throttle == nil {
		opts.Pacer = transfer.NewBucket(opts.Scheduler, transfer.DefaultRate).NewPacer(nil)
	}
	if opts.Meters == nil {
		opts.Meters = &transfer.Meters{}
	}
	if opts.Interval == 0 {
		opts.Interval = 250 * time.Millisecond
	}
	if opts.ReapAfter == 0 {
		opts.ReapAfter = DefaultReapAfter
	}
	if opts.Time == nil {
		opts.Time = clockoffset.Trusting(time.Now)
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	if opts.Placements == nil {
		opts.Placements = &Placements{}
	}
	opts.Scheduler = sched.OrSystem(opts.Scheduler)
	m := &Rebalancer{opts: opts, taskWake: make(chan struct{}, 1), driverWake: make(chan struct{}, 1)}
	m.started, m.reapWaitLog.Interval = opts.Time.Wall(), 10*time.Minute
	m.taskWaitLog.Interval = time.Minute
	var err error
	m.progress, err = loadProgress(opts.Store)
	m.views.storedFence.Store(m.progress.Fence)
	return m, err
}

// Adopt makes t the topology for new operations and wakes the background loops. It ignores t if the
// node already has the same or a later epoch.
func (m *Rebalancer) Adopt(t *core.Topology) error {
	if err := m.opts.Node.PersistEpoch(t.Epoch); err != nil {
		return err
	}
	if err := m.persistFence(t.Fence); err != nil {
		return err
	}
	newer, err := m.views.adopt(m.opts.Placements, t)
	if !newer {
		return err
	}
	sched.Notify(m.taskWake)
	sched.Notify(m.driverWake)
	return nil
}

// persistFence makes sure that the node refuses requests below fence even after a restart. A stage
// can skip a node only because the other nodes refuse its outdated requests.
func (m *Rebalancer) persistFence(fence uint64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if fence <= m.progress.Fence {
		return nil
	}
	next := m.progress
	next.Fence = fence
	for range 2 { // see core.SyncTwice
		if err := next.save(m.opts.Store, core.SyncNow); err != nil {
			return err
		}
	}
	m.progress = next
	return nil
}

// View pins and returns the current view for a new operation. The caller must call release when the
// operation ends. View must not be called before the first successful Adopt.
func (m *Rebalancer) View() (v *ring.View, release func()) {
	h := m.views.acquire()
	return h.view, h.release
}

// Admit checks a request from another node against the fence and the membership, and pins the
// current view until release is called. Its errors match core.ErrRefused.
func (m *Rebalancer) Admit(from, epoch uint64) (release func(), err error) {
	// The node may have gone on with other lost nodes, and its data must not spread.
	if t := m.topology(); t != nil && t.Change != nil && IsExpelled(t, m.opts.Self) {
		return nil, fmt.Errorf("a forced recovery has removed this node: %w", core.ErrRefused)
	}
	return m.views.admit(from, epoch)
}

// CanServe returns an error that matches core.ErrRefused if this node must not coordinate
// operations. That is the case if it has left the cluster, is being removed as dead, or is waiting
// to join while another change runs. Changes do not wait for such a node, so its data and its view
// may be stale, and the cluster might never learn of a write that it left incomplete.
func (m *Rebalancer) CanServe() error {
	h := m.views.current.Load()
	if h == nil {
		return nil
	}
	t := h.topology
	switch accepted, known := h.accepts[m.opts.Self]; {
	case t.Epoch < m.views.storedFence.Load():
		return fmt.Errorf("stale topology: this node has restarted at epoch %d and requires at least %d: %w",
			t.Epoch, m.views.storedFence.Load(), core.ErrRefused)
	case h.serves[m.opts.Self]:
		return nil
	case !known:
		return fmt.Errorf("this node has left the cluster (it is not in the topology of epoch %d): %w", t.Epoch, core.ErrRefused)
	case !accepted:
		return fmt.Errorf("topology change %s is removing node %s as dead: %w", t.Change.ID, nameOf(t, m.opts.Self), core.ErrRefused)
	}
	return fmt.Errorf("topology change %s is in progress and node %s is still waiting to join; use another node: %w",
		t.Change.ID, nameOf(t, m.opts.Self), core.ErrRefused)
}

// OldestEpoch returns the epoch of the oldest pinned view, or the current epoch if no older view is
// pinned.
func (m *Rebalancer) OldestEpoch() uint64 { return m.views.oldest() }

// CanAcceptWrites returns an error that matches core.ErrRefused if this node must not coordinate
// puts or store hints. It fails whenever CanServe does, because the other nodes might not accept
// the hints later. It also fails on a leaving node in the clean-up stage, which is handing off its
// hints or has already done so.
func (m *Rebalancer) CanAcceptWrites() error {
	if err := m.CanServe(); err != nil {
		return err
	}
	if t := m.topology(); t != nil && t.Change != nil && t.Change.Stage == core.StageCleanUp &&
		!hasMember(t.Change.Next, m.opts.Self) && hasMember(t.Members, m.opts.Self) {
		return fmt.Errorf("this node is leaving the cluster; send the write to another node: %w", core.ErrRefused)
	}
	return nil
}

// topology returns the current topology, or nil before the first Adopt.
func (m *Rebalancer) topology() *core.Topology {
	if h := m.views.current.Load(); h != nil {
		return h.topology
	}
	return nil
}

// Run executes this node's stage tasks, and drives topology changes and reaping rounds when it is
// this node's turn. It returns when ctx is done.
func (m *Rebalancer) Run(ctx context.Context) {
	var all sched.WaitGroup
	all.Go(m.opts.Scheduler, func() { m.taskLoop(ctx) })
	all.Go(m.opts.Scheduler, func() { m.driveLoop(ctx) })
	all.Go(m.opts.Scheduler, func() { m.reapLoop(ctx) })
	all.Wait(m.opts.Scheduler)
}

// awaitOperations waits until no operation on this node has pinned or sent an epoch before the
// given one. It returns an error if that takes more than about half a second.
func (m *Rebalancer) awaitOperations(ctx context.Context, epoch uint64) error {
	for wait := time.Millisecond; m.views.oldestSent() < epoch; wait *= 2 {
		if wait > time.Second/2 || sched.Sleep(ctx, m.opts.Scheduler, wait) != nil {
			return fmt.Errorf("waiting for operations from epoch %d to finish", m.views.oldestSent())
		}
	}
	return nil
}

// deliverHints delivers the hints for target, whether or not it is up. It leaves out the keys for
// which keep returns true. keep may be nil.
func (m *Rebalancer) deliverHints(ctx context.Context, target uint64, keep func(key []byte) bool) error {
	_, err := m.opts.Hints.Drain(ctx, target, m, keep, func(page []core.PageEntry) error { return m.Deliver(ctx, target, page) })
	return err
}

// prepareToLeave delivers all hints on this node, and returns an error if the node is still needed.
// The caller retries until it returns nil.
func (m *Rebalancer) prepareToLeave(ctx context.Context) (failed error) {
	for _, k := range m.opts.Hints.Backlogs() {
		failed = cmp.Or(failed, m.deliverHints(ctx, k.Target, nil))
	}
	// A corrupt store can lose hints during the delivery. CanLeave reports that until the slots
	// have been marked dirty, so the checks must come in this order.
	if err := errors.Join(m.opts.Node.CanLeave(), failed); err != nil {
		return err
	}
	if m.opts.Dirty != nil && m.opts.Dirty.Count() > 0 {
		return errors.New("waiting for dirty ranges to be repaired, which needs all of their owners")
	}
	return nil
}
