// Package damage keeps a node from using the parts of its store that corruption has affected.
//
//	g := damage.NewGuard(store, nil) // all components use g in place of store
//	err := g.Open(ctx)
//	if g.Found() {
//		err = g.Quarantine(ctx, func() error { return nil })
//	}
//	lost := g.Lost() // restore these ranges through g.Unguarded()
//	err = g.SetLost(damage.Lost{})
//
// A read of a damaged block fails, so corruption is harmless as long as the file stays in place.
// Removing the block uncovers older values. The Guard therefore keeps failing all reads and writes
// in the affected ranges, also after a restart, until the node has restored them. The replica then
// acts as if it were down for those keys. It serves no old version, issues no dot, and reports no
// old state of a register.
//
// All methods are safe for concurrent use, except that calls of Open, Quarantine and SetLost must
// not overlap.
package damage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Store holds all of a node's local data.
type Store interface {
	core.Store
	// DiskBytes returns the disk space that the store uses.
	DiskBytes() int64
}

// Guard is a Store that returns core.ErrDamaged for the keys that are lost.
type Guard struct {
	store Store
	sched sched.Scheduler
	lost  atomic.Pointer[Lost]

	suspended atomic.Bool  // Quarantine has the store to itself
	calls     atomic.Int64 // calls of the store in flight
	// cancelBackfill keeps a suspension from waiting for the compactions that Backfill waits for.
	cancelBackfill atomic.Pointer[context.CancelFunc]

	undecodable undecodableReports

	metaMu sync.Mutex        // guards meta
	meta   map[string][]byte // the entries of core.SpaceMeta; see meta.go
}

// NewGuard returns a Guard for store. The caller must call Open unless the store is empty. s may be
// nil.
func NewGuard(store Store, s sched.Scheduler) *Guard {
	g := &Guard{store: store, sched: sched.OrSystem(s), meta: map[string][]byte{}}
	g.lost.Store(&Lost{})
	g.undecodable.causes = map[string]error{}
	return g
}

// Unguarded returns the underlying store. Only the argument of Quarantine may use it while the
// Guard is suspended.
func (g *Guard) Unguarded() Store { return g.store }

// ReadUnguarded calls read with the underlying store, unless the Guard is suspended. Quarantine
// waits until read has returned.
func (g *Guard) ReadUnguarded(read func(Store) error) error {
	if !g.enter() {
		return errSuspended
	}
	defer g.leave()
	return read(g.store)
}

// Lost returns the parts of the store that have not been restored yet.
func (g *Guard) Lost() Lost { return *g.lost.Load() }

var (
	// ErrLost is the error for a key that is lost.
	ErrLost      = fmt.Errorf("the range has not been restored from other replicas yet: %w", core.ErrDamaged)
	errSuspended = fmt.Errorf("the store is closed while its corrupt files are quarantined: %w", core.ErrDamaged)
)

// enter registers a call of the store, unless the store is suspended. It never blocks, because the
// caller may be inside a Scan that Quarantine is waiting for.
func (g *Guard) enter() bool {
	g.calls.Add(1)
	if g.suspended.Load() {
		g.leave()
		return false
	}
	return true
}

func (g *Guard) leave() { g.calls.Add(-1) }

// DiskBytes implements Store.
func (g *Guard) DiskBytes() int64 { return g.store.DiskBytes() }

// Get implements core.Store.
func (g *Guard) Get(key []byte) ([]byte, error) {
	if !g.enter() {
		return nil, errSuspended
	}
	defer g.leave()
	if g.lost.Load().has(key) {
		return nil, ErrLost
	}
	return g.store.Get(key)
}

// Apply implements core.Store.
func (g *Guard) Apply(ops []core.Op, sync core.Sync) error {
	if !g.enter() {
		if len(ops) == 0 {
			// This is a sync for a request that has already written. Its error must not match
			// core.ErrRefused, which means that nothing was stored.
			return errors.New(errSuspended.Error())
		}
		return errSuspended
	}
	defer g.leave()
	lost := g.lost.Load()
	for _, op := range ops {
		if lost.has(op.Key) {
			return ErrLost
		}
	}
	return g.apply(ops, sync)
}

// Scan implements core.Store. It visits the keys before the first lost one, and then fails.
func (g *Guard) Scan(lower, upper []byte, visit func(key, value []byte) error) error {
	if !g.enter() {
		return errSuspended
	}
	defer g.leave()
	stop := g.lost.Load().firstIn(KeyRange{lower, upper})
	if stop != nil {
		upper = stop
	}
	err := g.store.Scan(lower, upper, g.untilSuspended(visit))
	if err == nil && stop != nil {
		return ErrLost
	}
	return err
}

// ScanReverse implements core.Store. It visits nothing if a part of the range is lost.
func (g *Guard) ScanReverse(lower, upper []byte, visit func(key, value []byte) error) error {
	if !g.enter() {
		return errSuspended
	}
	defer g.leave()
	if g.lost.Load().firstIn(KeyRange{lower, upper}) != nil {
		return ErrLost
	}
	return g.store.ScanReverse(lower, upper, g.untilSuspended(visit))
}

// untilSuspended makes visit end its scan once the guard is suspended.
func (g *Guard) untilSuspended(visit func(key, value []byte) error) func(key, value []byte) error {
	return func(key, value []byte) error {
		if g.suspended.Load() {
			return errSuspended
		}
		return visit(key, value)
	}
}

// DeleteRange implements core.Store. The range must not overlap core.SpaceMeta.
func (g *Guard) DeleteRange(lower, upper []byte, sync core.Sync) error {
	if !g.enter() {
		return errSuspended
	}
	defer g.leave()
	if g.lost.Load().firstIn(KeyRange{lower, upper}) != nil {
		return ErrLost
	}
	return g.store.DeleteRange(lower, upper, sync)
}

// Backfill implements core.Store. No key may be in core.SpaceMeta, and calls must not overlap.
func (g *Guard) Backfill(ctx context.Context, prepare func() ([]core.Op, error)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g.cancelBackfill.Store(&cancel)
	if !g.enter() {
		return errSuspended
	}
	defer g.leave()
	return g.store.Backfill(ctx, func() ([]core.Op, error) {
		ops, err := prepare()
		lost := g.lost.Load()
		if slices.ContainsFunc(ops, func(op core.Op) bool { return lost.has(op.Key) }) {
			return nil, ErrLost
		}
		return ops, err
	})
}
