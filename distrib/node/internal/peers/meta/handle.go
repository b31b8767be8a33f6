package meta

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Handle is a node's Store across forced recoveries. A forced recovery replaces an embedded etcd
// that has lost its quorum with a new etcd cluster, of a later generation
// (core.Topology.MetadataGeneration). It starts from a cached topology, so it needs no surviving
// member.
//
// The generation is part of Options.ClusterID. Members and clients of different generations
// therefore reject each other, even if the lost members come back at their old addresses.
//
// A Handle is safe for concurrent use.
type Handle struct {
	options Options // with the plain cluster ID
	current atomic.Pointer[generation]

	mu     sync.Mutex // serializes all uses of the node's member
	closed bool
	// createdEpoch is the epoch of the last successful Recreate. Older topologies do not count.
	createdEpoch uint64
}

// generation is the Store of one etcd cluster.
type generation struct {
	*Store
	number uint64
	open   context.Context // ends when the Store is closed
	cancel context.CancelFunc
}

var _ core.MetaStore = (*Handle)(nil)

// OpenHandle is like Open for the metadata store that t names. If t is nil, it continues with the
// generation of the node's own member.
func OpenHandle(ctx context.Context, options Options, t *core.Topology) (*Handle, error) {
	h := &Handle{options: options}
	number, _ := h.ownGeneration()
	if t != nil {
		number, options.Seeds = t.MetadataGeneration, t.MetadataEndpoints
	}
	if err := h.open(ctx, number, options.Seeds); err != nil {
		return nil, err
	}
	h.options.Hold = false // later generations have new members
	return h, nil
}

// ownGeneration returns the generation of the node's member. ok is false if the node has no member
// of this cluster, not even one that it is about to add.
func (h *Handle) ownGeneration() (number uint64, ok bool) {
	for _, file := range []string{memberFile, pendingMemberFile} {
		if t, err := readMemberConfig(filepath.Join(h.options.Dir, file)); err == nil {
			cluster, suffix, _ := strings.Cut(t.ClusterID, "/")
			number, _ = strconv.ParseUint(suffix, 10, 64) // the first generation has no suffix
			return number, cluster == h.options.ClusterID
		}
	}
	return 0, false
}

// open replaces the current Store, if any, with that of the given generation.
func (h *Handle) open(ctx context.Context, number uint64, seeds []string) error {
	if err := h.closeCurrent(); err != nil {
		return err
	}
	if own, ok := h.ownGeneration(); ok && own != number {
		if err := h.discardMember(); err != nil {
			return err
		}
	}
	o := h.options
	o.Seeds = seeds
	if number != 0 {
		o.ClusterID += "/" + strconv.FormatUint(number, 10)
	}
	store, err := Open(ctx, o)
	if err != nil {
		return err
	}
	g := &generation{Store: store, number: number}
	g.open, g.cancel = context.WithCancel(context.Background())
	h.current.Store(g)
	return nil
}

func (h *Handle) closeCurrent() error {
	g := h.current.Load()
	if g == nil || g.open.Err() != nil {
		return nil
	}
	g.cancel()
	return g.Close()
}

// discardMember renames the directory of the node's stopped member, if there is one.
func (h *Handle) discardMember() error {
	dir := h.options.Dir
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(os.RemoveAll(dir+".obsolete"), os.Rename(dir, dir+".obsolete"), vfs.SyncDir(filepath.Dir(dir)))
}

// Recreate stores t regardless of the metadata store's contents, and returns the revision. For an
// embedded etcd it starts a new generation whose only member is on this node, and records that in
// t. An external etcd must be available.
func (h *Handle) Recreate(ctx context.Context, t *core.Topology) (revision int64, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.closed:
		return 0, errors.New("the node is shutting down")
	case len(h.options.External) > 0:
		if revision, err = h.current.Load().Update(ctx, t, 0); err != nil {
			return 0, fmt.Errorf("restore the quorum of the external etcd, or start an empty one: %w", err)
		}
		return revision, nil
	}
	if err := errors.Join(h.closeCurrent(), h.discardMember()); err != nil {
		return 0, err
	}
	if err := h.open(ctx, t.Epoch, nil); err != nil {
		return 0, err
	}
	g := h.current.Load()
	t.MetadataGeneration, t.MetadataEndpoints = g.number, g.Endpoints()
	if revision, err = g.Update(ctx, t, 0); err != nil {
		return 0, errors.Join(err, h.closeCurrent(), h.discardMember()) // another node may use this number
	}
	h.createdEpoch = t.Epoch
	return revision, nil
}

// Follow switches to the generation that t names, if that is not the current one, and reports
// whether it tried to. It first calls save, which must cache t durably. Otherwise the node's next
// start could mistake its new member for an obsolete one.
func (h *Handle) Follow(ctx context.Context, t *core.Topology, save func(*core.Topology) error) (switched bool, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if g := h.current.Load(); h.closed || t.Epoch < h.createdEpoch || (g.number == t.MetadataGeneration && g.open.Err() == nil) {
		return false, nil
	}
	if err := save(t); err != nil {
		return true, err
	}
	return true, h.open(ctx, t.MetadataGeneration, t.MetadataEndpoints)
}

// Load implements core.MetaStore.
func (h *Handle) Load(ctx context.Context) (*core.Topology, int64, error) {
	return h.current.Load().Load(ctx)
}

// Update implements core.MetaStore.
func (h *Handle) Update(ctx context.Context, t *core.Topology, revision int64) (int64, error) {
	g := h.current.Load()
	if t.MetadataGeneration != g.number { // the revision is from another etcd, and could match by chance
		return 0, fmt.Errorf("%w: a forced recovery is replacing it", core.ErrMetaDown)
	}
	return g.Update(ctx, t, revision)
}

// Watch implements core.MetaStore.
func (h *Handle) Watch(ctx context.Context, changed func(*core.Topology, int64)) {
	for ctx.Err() == nil {
		g := h.current.Load()
		watch, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(g.open, cancel)
		g.Watch(watch, changed)
		stop()
		cancel()
		select {
		case <-time.After(100 * time.Millisecond): // the next Store may not be open yet
		case <-ctx.Done():
		}
	}
}

// Reconcile calls Store.Reconcile.
func (h *Handle) Reconcile(ctx context.Context, staying []core.Member, eligible func(name string) bool) ([]string, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.current.Load().Reconcile(ctx, staying, eligible)
}

// CheckQuorumWithout calls Store.CheckQuorumWithout.
func (h *Handle) CheckQuorumWithout(ctx context.Context, names []string) error {
	return h.current.Load().CheckQuorumWithout(ctx, names)
}

// Joining reports whether the node should run a voting member of the embedded etcd, and does not
// yet. It takes the arguments of Reconcile, so that it notices a topology change before the next
// call of Reconcile. It does not block.
func (h *Handle) Joining(staying []core.Member, eligible func(name string) bool) bool {
	s := h.current.Load()
	if names := s.peerNames.Load(); names != nil && !slices.Contains(*names, s.options.Name) {
		return slices.Contains(desiredMembers(staying, *names, eligible), s.options.Name)
	}
	return s.joining.Load()
}

// Held reports whether the node's member is waiting for Release. It does not block.
func (h *Handle) Held() bool { return h.current.Load().held.Load() }

// Release calls Store.Release.
func (h *Handle) Release(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.current.Load().Release(ctx)
}

// Endpoints calls Store.Endpoints.
func (h *Handle) Endpoints() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.current.Load().Endpoints()
}

// MoveAside calls Store.MoveAside.
func (h *Handle) MoveAside(to string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.current.Load().MoveAside(to)
}

// Close implements core.MetaStore.
func (h *Handle) Close() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	return h.closeCurrent()
}
