package filecache

import (
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Group is a set of caches that give up descriptors for each other. The zero Group is empty.
type Group struct {
	descriptors atomic.Int64 // open in all members

	mu      sync.Mutex // guards members; acquired before Cache.mu
	members map[*Cache]struct{}
}

// Join makes c a member of g until c.Leave is called. If the members have limit descriptors, c
// closes an idle one of the largest member before it opens another. It does the same if the process
// runs out of descriptors. The caller must not have used c yet.
func (c *Cache) Join(g *Group, limit int) {
	c.group, c.groupLimit = g, int64(limit)
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.members == nil {
		g.members = map[*Cache]struct{}{}
	}
	g.members[c] = struct{}{}
}

// Leave removes c from its group, if it has one. The caller must have closed the files of c.
func (c *Cache) Leave() {
	c.group.mu.Lock()
	defer c.group.mu.Unlock()
	delete(c.group.members, c)
}

// closeIdle closes an idle descriptor of the largest member that has one, and reports whether there
// was any. It never waits for a read, so a disk that hangs does not block the other members.
func (g *Group) closeIdle() bool {
	fd := g.takeIdle()
	if fd != nil {
		_ = fd.Close() // read-only, so Close cannot lose data
	}
	return fd != nil
}

func (g *Group) takeIdle() vfs.File {
	g.mu.Lock()
	defer g.mu.Unlock()
	for {
		var largest *Cache
		most := 0
		for c := range g.members {
			c.mu.Lock()
			if n := c.lru.Len(); n > most && c.oldestIdle() != nil {
				largest, most = c, n
			}
			c.mu.Unlock()
		}
		if largest == nil {
			return nil
		}
		largest.mu.Lock()
		fd := largest.takeIdle()
		largest.mu.Unlock()
		if fd != nil {
			return fd
		}
	}
}
