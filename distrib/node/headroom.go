package node

import (
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// Bulk writes are those of restores, joins, rebuilds, repairs and hints. They leave some headroom
// on the disk to clients. Once only the headroom is free, the node still admits a small allowance
// of bulk writes. Otherwise a node that clients have nearly filled could not fetch the few writes
// that it has lost in a crash, and would never serve reads again.

const (
	// The headroom is a share of the sum of the store's size and the free space. The size of the
	// disk would mislead if other programs use most of it.
	headroomDivisor                    = 20
	minHeadroomBytes, maxHeadroomBytes = 16 << 20, 16 << 30
	allowanceDivisor                   = 8 // of the headroom
	// A write occupies the WAL and the engine's reserve for its flush.
	copiesOnDisk = 2
)

// diskUsage is a measurement of the store and its disk, in bytes.
type diskUsage struct {
	free, stored int64
	reusable     int64 // the part of stored that the WAL occupies
}

func (u diskUsage) headroom() int64 {
	return min(max((u.free+u.stored)/headroomDivisor, minHeadroomBytes), maxHeadroomBytes)
}

func (u diskUsage) allowance() int64 { return u.headroom() / allowanceDivisor }

func (u diskUsage) freeAfter(bytes int64) int64 { return u.free - copiesOnDisk*bytes }

// lowSpaceError refuses a bulk write of the given size.
type lowSpaceError struct {
	usage diskUsage
	bytes int64
}

func (e *lowSpaceError) Error() string {
	return fmt.Sprintf("too little disk space for restores, copies and hints: %s are free, but %s are needed to leave room for clients; add disk space",
		cli.Bytes(e.usage.free), cli.Bytes(e.usage.headroom()+copiesOnDisk*e.bytes))
}

func (e *lowSpaceError) Unwrap() error { return core.ErrDiskFull }

// headroomGate admits bulk writes. It is safe for concurrent use.
type headroomGate struct {
	measure func() (u diskUsage, known bool)
	log     *slog.Logger
	refusal atomic.Pointer[lowSpaceError] // the latest one, until that write would fit

	mu        sync.Mutex // guards the fields below
	inFlight  int64
	overdrawn int64 // the bytes admitted since a write last left the headroom intact
}

// write implements core.BulkGate.
func (g *headroomGate) write(bytes int, write func() error) error {
	if err := g.admit(int64(bytes)); err != nil {
		if g.refusal.Swap(err) == nil {
			g.log.Warn("bulk writes are paused until the disk has more space", "error", err)
		}
		return err
	}
	defer g.release(int64(bytes))
	return write()
}

func (g *headroomGate) admit(bytes int64) *lowSpaceError {
	g.mu.Lock()
	defer g.mu.Unlock()
	u, known := g.measure()
	switch left := u.freeAfter(g.inFlight + bytes); {
	case !known || left >= u.headroom():
		g.overdrawn = 0
	case g.overdrawn+bytes <= u.allowance() && left >= minReserveBytes:
		g.overdrawn += bytes
	default:
		return &lowSpaceError{u, g.inFlight + bytes}
	}
	g.inFlight += bytes
	return nil
}

func (g *headroomGate) release(bytes int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inFlight -= bytes
}

// paused returns the latest refusal, unless the disk has space for that write by now.
func (g *headroomGate) paused() error {
	refusal := g.refusal.Load()
	if refusal == nil {
		return nil
	}
	if u, known := g.measure(); known && u.freeAfter(refusal.bytes) < u.headroom() {
		return refusal
	}
	g.refusal.Store(nil)
	g.log.Info("the disk has space for bulk writes again")
	return nil
}

// room implements server.Options.BulkRoom.
func (g *headroomGate) room() (bytes int64, known bool) {
	u, known := g.measure()
	return max(0, u.free+u.reusable-u.headroom()) + u.allowance(), known
}

// measureDisk combines the current free space with the latest sample of the store.
func (n *Node) measureDisk() (u diskUsage, known bool) {
	if s := n.storage.Load(); s != nil {
		u.stored, u.reusable = s.engine.Space.Disk, s.engine.Space.Logs
	}
	free, total, err := sysinfo.DiskSpace(n.dataDir())
	u.free = free
	return u, err == nil && total > 0
}
