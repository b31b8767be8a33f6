package node

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// A cluster stores a delete as a new record, which the engine refuses on a full disk like any other
// put. etcd and the topology file need space too. The node therefore holds some space in the file
// DIR/reserve. When the disk is nearly full, it removes the file and refuses new values, until it
// has room to create the file again.

const (
	minReserveBytes, maxReserveBytes = 4 << 20, 32 << 20
	// With at least ampleBytes free, the reserve stays at its minimum.
	ampleBytes = 2 << 30
	// reservePollInterval is the time between two measurements of the free space.
	reservePollInterval = 250 * time.Millisecond
)

// diskReserve manages DIR/reserve, and implements handler.Disk.
type diskReserve struct {
	fs  vfs.FS
	dir string
	log *slog.Logger
	// Only adjust uses the size of the file, and its size when it was removed.
	held, released int64

	full    atomic.Bool
	deleted atomic.Bool // values were deleted or dropped since the last compaction for a full disk
}

func (r *diskReserve) Full() bool { return r.full.Load() }

func (r *diskReserve) OnDelete() { r.deleted.Store(true) }

// nodeDisk implements server.Disk.
type nodeDisk struct {
	*diskReserve
	node *Node
}

func (d nodeDisk) Compact(ctx context.Context) error {
	if s, ok := d.node.store.(*engineStore); ok {
		return s.compact(ctx)
	}
	return nil
}

func (r *diskReserve) path() string { return filepath.Join(r.dir, "reserve") }

// startReserve creates the reserve, and adjusts it periodically until the node is closed.
func (n *Node) startReserve(context.Context) error {
	n.headroom.measure, n.headroom.log = n.measureDisk, n.cfg.Logger
	r := &n.reserve
	r.fs, r.dir, r.log = vfs.OS(nil), n.cfg.Dir, n.cfg.Logger
	if n.cfg.wrapReserveFS != nil {
		r.fs = n.cfg.wrapReserveFS(r.fs)
	}
	if info, err := r.fs.Stat(r.path()); err == nil {
		r.held = vfs.Allocated(info)
	}
	r.adjust()
	var polling sync.WaitGroup
	stop := make(chan struct{})
	polling.Go(func() {
		for ticks := time.Tick(reservePollInterval); ; {
			select {
			case <-ticks:
				r.adjust()
			case <-stop:
				return
			}
		}
	})
	n.onClose(func() error {
		close(stop)
		polling.Wait()
		return nil
	})
	return nil
}

// adjust releases, creates or enlarges the reserve according to the free space.
func (r *diskReserve) adjust() {
	free, err := r.fs.Free(r.dir)
	if err != nil {
		return // without a measurement, only the engine refuses writes
	}
	want := int64(minReserveBytes)
	if free < ampleBytes {
		want = min(max((free+r.held)/16, minReserveBytes), maxReserveBytes)
	}
	const margin = minReserveBytes / 2
	switch {
	case free < margin:
		if err := r.fs.Remove(r.path()); err == nil || errors.Is(err, fs.ErrNotExist) {
			r.held, r.released = 0, max(r.held, r.released)
		}
	// An existing file grows only in steps. A new one needs more space than the last one has freed.
	case want-r.held >= margin && free-(want-r.held) >= 2*margin && free >= r.released+2*margin:
		if err := r.allocate(want); !errors.Is(err, vfs.ErrNoSpace) {
			r.held, r.released = want, 0 // after another error, the margin has to do
		}
	}
	switch full := r.held == 0; {
	case r.full.Swap(full) == full:
	case full:
		r.log.Error("no space left on device: the node refuses new values, but serves reads and deletes", "dir", r.dir, "free_bytes", free)
	default:
		r.log.Info("the disk has space again, and the node accepts new values", "dir", r.dir, "free_bytes", free)
	}
}

func (r *diskReserve) allocate(size int64) error {
	f, err := r.fs.Create(r.path(), vfs.Buffered)
	if err != nil {
		return err
	}
	if err = errors.Join(f.Preallocate(size), f.Close()); err != nil {
		r.held = 0
		_ = r.fs.Remove(r.path()) // a part of the space is better left to deletes
	}
	return err
}

// reclaimSpace compacts the store if the disk is full and values have been deleted. The engine
// would not do so by itself, because the released reserve has left it enough space.
func (n *Node) reclaimSpace(ctx context.Context) {
	if !n.reserve.Full() || !n.reserve.deleted.Swap(false) {
		return
	}
	began := time.Now()
	if err := (nodeDisk{&n.reserve, n}).Compact(ctx); err != nil && ctx.Err() == nil {
		n.cfg.Logger.Warn("failed to reclaim the space of deleted values", "error", err)
	}
	select { // leave the disk to clients at least half of the time
	case <-time.After(time.Since(began)):
	case <-ctx.Done():
	}
}
