package client

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/readcache"
)

const (
	// writeSlots is the number of slots in staleReads.written.
	writeSlots = 4096
	// spreadTime is how long the client spreads the gets of a key after a node has asked it to.
	spreadTime = 5 * time.Second
	// maxSpreadKeys limits the number of keys whose gets the client spreads.
	maxSpreadKeys = 1024
	// maxStaleness is the largest bound that a request can hold.
	maxStaleness = math.MaxUint32 * time.Millisecond
)

// staleReads is the client's state for gets that have a staleness bound.
//
// The client reads its own writes, because a get never uses a copy that was read before the
// client's latest write of the key ended:
//
//  1. A write removes the key from the cache.
//  2. A get that was in flight when the write ended does not add its result to the cache.
//  3. A later get lowers its bound to the time since the write, which excludes nodes' old copies.
type staleReads struct {
	seed maphash.Seed
	// written is indexed by the hash of a key. Each slot holds the Client.now at which the latest
	// write of its keys ended, or 0. Every write increases the value, so that a get can detect it.
	// A collision only makes a get fresher than it has to be.
	written [writeSlots]atomic.Int64
	cache   *readcache.Cache // nil unless Options.CacheBytes is set

	mu     sync.Mutex               // guards the fields below, and the changes of cache
	levels map[readcache.Level]bool // the levels at which cache has had copies
	hot    map[string]hotKey
}

// hotKey is a node's request to spread the gets of a key.
type hotKey struct {
	readReplicas int
	until        time.Duration // on the scale of Client.now
}

// staleGet is the state of one get that has a staleness bound.
type staleGet struct {
	key         readcache.Key
	began       time.Time // zero if the get has no bound
	written     int64     // the key's slot in staleReads.written when the get began
	boundMillis uint32    // the bound to send
	spread      int       // as in api.GetRequest
}

func (s *staleReads) init(cacheBytes int) {
	s.seed, s.levels, s.hot = maphash.MakeSeed(), map[readcache.Level]bool{}, map[string]hotKey{}
	if cacheBytes > 0 {
		s.cache = readcache.New(cacheBytes)
	}
}

func (s *staleReads) slot(key []byte) *atomic.Int64 {
	return &s.written[maphash.Bytes(s.seed, key)%writeSlots]
}

func (o GetOptions) checkStaleness() error {
	switch {
	case o.MaxStaleness < 0:
		return fmt.Errorf("the staleness bound %s is negative; use 0 for a current read", o.MaxStaleness)
	case o.MaxStaleness == 0:
	case o.Level.Consistency == Linearizable:
		return errors.New("a linearizable read cannot have a staleness bound; read at quorum, which sees linearizable writes too")
	case o.Repair:
		return errors.New("a read with repair cannot have a staleness bound, because it must contact the replicas")
	}
	return nil
}

// beginStaleGet returns the result of a get from the cache, or else the state for sending it.
func (c *Client) beginStaleGet(ctx context.Context, key []byte, o GetOptions) (*Item, staleGet) {
	s := &c.stale
	bound := min(o.MaxStaleness, maxStaleness).Truncate(time.Millisecond)
	if bound == 0 || c.IsLinearizable(o.Level) {
		return nil, staleGet{}
	}
	g := staleGet{key: readcache.Key{Key: string(key), Level: readcache.LevelOf(o.Level.toProto())}, began: time.Now()}
	now := g.began.Sub(c.start)
	if s.cache != nil && ctx.Err() == nil && c.ctx.Err() == nil {
		if found := s.cache.Get(g.key, g.began, bound, c.clock.expiryMillis(now, g.began)); found != nil {
			return c.itemFromProto(key, found.Response(g.began)), staleGet{}
		}
	}
	if g.written = s.slot(key).Load(); g.written != 0 {
		// The margin allows for a node whose clock runs slower than this one.
		bound = min(bound, max(now-time.Duration(g.written), 0)/8*7)
	}
	g.boundMillis = uint32(bound.Milliseconds())
	if extra := s.readReplicas(key, now); extra > 0 && g.boundMillis > 0 {
		g.spread = c.view.Load().spread(c.token(key), extra)
	}
	return nil, g
}

// readReplicas returns the number of read replicas of key, as far as the client knows.
func (s *staleReads) readReplicas(key []byte, now time.Duration) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h := s.hot[string(key)]; now < h.until {
		return h.readReplicas
	}
	return 0
}

// finishStaleGet records the response to g.
func (c *Client) finishStaleGet(key []byte, g staleGet, response *api.GetResponse) {
	s, now := &c.stale, c.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	// A response that asks for no read replicas changes nothing. It may come from a new read
	// replica, which has not measured the key's rate yet.
	if n := int(min(response.GetReadReplicas(), math.MaxInt16)); n > 0 {
		if _, known := s.hot[g.key.Key]; !known && len(s.hot) == maxSpreadKeys {
			maps.DeleteFunc(s.hot, func(_ string, h hotKey) bool { return h.until <= now })
		}
		if _, known := s.hot[g.key.Key]; known || len(s.hot) < maxSpreadKeys {
			s.hot[g.key.Key] = hotKey{n, now + spreadTime}
		}
	}
	if s.cache != nil && s.slot(key).Load() == g.written {
		s.levels[g.key.Level] = true
		s.cache.Put(g.key, g.began, response)
	}
}

// noteWrite records that a write of key has ended at now, whatever its outcome.
func (s *staleReads) noteWrite(key []byte, now time.Duration) {
	slot := s.slot(key)
	for old := slot.Load(); !slot.CompareAndSwap(old, max(int64(now), old+1)); {
		old = slot.Load()
	}
	if s.cache == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for level := range s.levels {
		s.cache.Remove(readcache.Key{Key: string(key), Level: level})
	}
}
