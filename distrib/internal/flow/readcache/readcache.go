// Package readcache keeps copies of get responses for reads that accept bounded staleness. The Go
// client's cache and a node's read replicas both use it.
//
//	began := time.Now()
//	if c := cache.Get(key, began, bound, clusterMillis); c != nil {
//		return c.Response(began)
//	}
//	response := read(key)
//	cache.Put(key, began, response)
//
// A copy is never invalidated by another machine. It is correct because of its age, which follows
// three rules:
//
//  1. The age counts from the start of the read that filled the copy, and not from its end. A slow
//     read or a paused process therefore cannot make an old value look new.
//  2. If that read was itself answered from a copy, the age in its response is added. Staleness
//     therefore does not accumulate along a chain of caches.
//  3. Machines exchange only ages, so the offsets of their clocks do not matter.
//
// All methods are safe for concurrent use.
package readcache

import (
	"container/list"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Key identifies a copy. A copy answers only gets with the level at which it was read.
type Key struct {
	Key   string
	Level Level
}

// Level is the consistency level of a read.
type Level struct {
	Consistency api.Consistency
	Nodes       uint32
	Strict      bool
}

// LevelOf converts l, which may be nil.
func LevelOf(l *api.Level) Level {
	if mutants.Enabled(mutants.ShareCopyAcrossLevels) {
		return Level{}
	}
	level := Level{l.GetConsistency(), l.GetNodes(), l.GetStrict()}
	if level.Consistency == api.Consistency_CONSISTENCY_UNSPECIFIED {
		level.Consistency = api.Consistency_QUORUM
	}
	return level
}

// UnknownTime stands for the cluster's time if the caller does not know it. No copy that has a
// value with a TTL is usable at that time.
const UnknownTime = math.MaxInt64

// copyOverhead is the approximate memory of a copy without its key and its response.
const copyOverhead = 320

// Copy is a cached response.
type Copy struct {
	key        Key
	encoded    []byte    // shares no memory with any caller
	readAt     time.Time // no later than the start of the read from the replicas
	expires    int64     // the earliest expiry of its values in Unix milliseconds, or 0 for none
	refreshing atomic.Bool
}

// Age returns the age of the copy at now.
//
// The monotonic clock stands still while a machine is suspended, and the wall clock can be set
// back. Age uses the one that has advanced further.
func (c *Copy) Age(now time.Time) time.Duration {
	return max(now.Sub(c.readAt), now.Round(0).Sub(c.readAt.Round(0)), 0)
}

// Bytes returns the memory that the copy takes.
func (c *Copy) Bytes() int { return copyOverhead + len(c.key.Key) + len(c.encoded) }

// Response returns the response with its age at now, rounded up. The caller owns it.
func (c *Copy) Response(now time.Time) *api.GetResponse {
	g := &api.GetResponse{}
	_ = g.UnmarshalVT(c.encoded) // Put has encoded it
	g.AgeMs = uint32((c.Age(now) + time.Millisecond - 1) / time.Millisecond)
	g.Repaired, g.ReadReplicas = false, 0 // these describe the original read
	return g
}

// ClaimRefresh returns true for its first caller, which must then replace the copy or call
// AbandonRefresh.
func (c *Copy) ClaimRefresh() bool { return c.refreshing.CompareAndSwap(false, true) }

// AbandonRefresh lets another caller claim the refresh.
func (c *Copy) AbandonRefresh() { c.refreshing.Store(false) }

// Cache is a set of copies with a limited size. It evicts the least recently used ones.
type Cache struct {
	maxBytes int

	mu     sync.Mutex // guards the fields below
	copies map[Key]*list.Element
	order  list.List // of *Copy, most recently used first
	bytes  int
}

// New returns an empty cache for at most maxBytes.
func New(maxBytes int) *Cache { return &Cache{maxBytes: maxBytes, copies: map[Key]*list.Element{}} }

// Get returns the copy for key if it is at most bound old at now, and otherwise nil. bound must be
// a whole number of milliseconds. clusterMillis is the cluster's time in Unix milliseconds.
//
// Get does not return a copy in which a value has expired. Reporting that value as absent would be
// wrong if a writer has renewed it in time.
func (c *Cache) Get(key Key, now time.Time, bound time.Duration, clusterMillis int64) *Copy {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.copies[key]
	if e == nil {
		return nil
	}
	found := e.Value.(*Copy)
	expired := found.expires != 0 && found.expires <= clusterMillis && !mutants.Enabled(mutants.ServeExpiredCopy)
	if expired || found.Age(now) > bound {
		return nil
	}
	c.order.MoveToFront(e)
	return found
}

// Put stores the response to a get that started at began, unless the cache has a more recent one.
// It does not retain g. If g would take more than a quarter of the cache, Put removes any older
// copy for key and returns false.
func (c *Cache) Put(key Key, began time.Time, g *api.GetResponse) bool {
	if copyOverhead+len(key.Key)+g.SizeVT() > c.maxBytes/4 {
		c.Remove(key)
		return false
	}
	fresh := &Copy{key: key, readAt: began.Add(-time.Duration(g.GetAgeMs()) * time.Millisecond)}
	if mutants.Enabled(mutants.RestartCopyAge) {
		fresh.readAt = began
	}
	fresh.encoded, _ = g.MarshalVT() // never fails
	for _, s := range g.GetSiblings() {
		if at := s.GetExpiresMs(); at != 0 && (fresh.expires == 0 || at < fresh.expires) {
			fresh.expires = at
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.copies[key]; e != nil {
		if e.Value.(*Copy).readAt.After(fresh.readAt) {
			return true
		}
		c.drop(e)
	}
	c.copies[key] = c.order.PushFront(fresh)
	for c.bytes += fresh.Bytes(); c.bytes > c.maxBytes; {
		c.drop(c.order.Back())
	}
	return true
}

// Remove drops the copy for key, if there is one.
func (c *Cache) Remove(key Key) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if e := c.copies[key]; e != nil {
		c.drop(e)
	}
}

// Trim drops the least recently used copy for as long as it is more than maxAge old at now.
func (c *Cache) Trim(now time.Time, maxAge time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for e := c.order.Back(); e != nil && e.Value.(*Copy).Age(now) > maxAge; e = c.order.Back() {
		c.drop(e)
	}
}

// Size returns the number of copies and their memory.
func (c *Cache) Size() (copies, bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.copies), c.bytes
}

// drop removes a copy. The caller must hold mu.
func (c *Cache) drop(e *list.Element) {
	old := c.order.Remove(e).(*Copy)
	delete(c.copies, old.key)
	c.bytes -= old.Bytes()
}
