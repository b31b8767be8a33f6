package topology

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// viewSet holds the current view, and the older views that operations still have pinned.
type viewSet struct {
	current atomic.Pointer[viewRef] // nil before the first topology
	// storedFence is the highest fence that the node adopted before it restarted. The current
	// topology may be an older one.
	storedFence atomic.Uint64

	mu    sync.Mutex // guards older, and serializes writes to current
	older []*viewRef // oldest first; some may have the current epoch
}

// viewRef is a reference-counted placement.
type viewRef struct {
	*placement
	// minSent is the lowest epoch that the node can attach to the messages of an operation that has
	// pinned this reference. It is below the view's epoch if older views may have been pinned too.
	minSent uint64
	refs    atomic.Int64
	release func()
}

// adopt makes t the current topology if its epoch is newer, and reports whether it did.
func (v *viewSet) adopt(cache *Placements, t *core.Topology) (newer bool, err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	old := v.current.Load()
	if old != nil && t.Epoch <= old.topology.Epoch {
		return false, nil
	}
	p, err := cache.get(t)
	if err != nil {
		return false, err
	}
	v.replace(p)
	v.prune()
	return true, nil
}

// replace makes a new reference to p the current view. The caller must hold v.mu.
func (v *viewSet) replace(p *placement) {
	h := &viewRef{placement: p, minSent: p.topology.Epoch}
	h.release = func() { h.refs.Add(-1) }
	if old := v.current.Load(); old != nil {
		v.older = append(v.older, old)
		h.minSent = v.older[0].topology.Epoch
	}
	v.current.Store(h)
}

// prune drops the older views that are not pinned, and returns the oldest remaining view.
// If the oldest epoch has risen, prune also gives later operations a new reference, so that they do
// not hold back oldestSent. The caller must hold v.mu.
func (v *viewSet) prune() *viewRef {
	for {
		v.older = slices.DeleteFunc(v.older, func(h *viewRef) bool { return h.refs.Load() == 0 })
		current := v.current.Load()
		first := current
		if len(v.older) > 0 {
			first = v.older[0]
		}
		if current.minSent == first.topology.Epoch {
			return first
		}
		v.replace(current.placement)
	}
}

// acquire pins and returns the current view, or returns nil if there is none. The caller must call
// the view's release function.
func (v *viewSet) acquire() *viewRef {
	for {
		h := v.current.Load()
		if h == nil {
			return nil
		}
		h.refs.Add(1)
		// If h was replaced in the meantime, prune may already have seen it unpinned. Retry in
		// that case.
		if v.current.Load() == h {
			return h
		}
		h.refs.Add(-1)
	}
}

// oldest returns the epoch of the oldest view that is pinned or current, or 0 if there is none.
func (v *viewSet) oldest() uint64 {
	h := v.current.Load()
	if h == nil {
		return 0
	}
	if h.minSent == h.topology.Epoch { // no older epoch is pinned, so the lock is not needed
		return h.minSent
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.prune().topology.Epoch
}

// oldestSent returns the lowest epoch that an operation with a pinned view may have sent. It is at
// most oldest. A fence up to this epoch fails no such operation. There must be a current view.
func (v *viewSet) oldestSent() uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.prune().minSent
}

// admit checks a request that node from sent with the given epoch. If the request is accepted,
// admit pins the current view until release is called. An unknown sender is accepted only if its
// epoch is newer, since it may have joined in that epoch. A node that has been removed is never
// accepted, because its hints may hold values whose tombstones have been reaped.
func (v *viewSet) admit(from, epoch uint64) (release func(), err error) {
	h := v.acquire()
	if h == nil {
		return nil, fmt.Errorf("this node has not loaded a topology yet: %w", core.ErrRefused)
	}
	t := h.topology
	fence := max(t.Fence, v.storedFence.Load())
	accepted, known := h.accepts[from]
	switch {
	case epoch < fence:
		err = fmt.Errorf("stale topology: request has epoch %d, this node is at epoch %d and requires at least %d", epoch, t.Epoch, fence)
	case known && !accepted:
		err = fmt.Errorf("request from node %s, which topology change %s is removing as dead", nameOf(t, from), t.Change.ID)
	case !known && (epoch <= t.Epoch || from < t.NextID):
		err = fmt.Errorf("the sender of the request is not in the topology of epoch %d", t.Epoch)
	default:
		return h.release, nil
	}
	h.release()
	return nil, fmt.Errorf("%w: %w", err, core.ErrRefused)
}
