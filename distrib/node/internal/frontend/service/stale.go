package service

import (
	"errors"
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/flow/readcache"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of read replicas
//
// A read replica is a node that keeps a copy of a hot key's get response in memory. Only gets with
// a staleness bound use the copies, so they never count towards a quorum. The nodes do not tell
// each other about copies:
//
//  1. A node estimates the key's reads per second in the whole cluster. It multiplies its own rate
//     by the number of nodes over which the client spreads them.
//  2. If the key is hot, the response asks the client to spread its gets over further nodes.
//  3. A node that receives one of those gets runs a quorum read, and keeps a copy of the response.
//  4. The node answers a later get from the copy if the copy's age is within the get's bound. Once
//     the age exceeds half of the bound, one get refreshes the copy while the others keep using it.
//     If the refresh fails, that get uses the copy too.
//  5. When the key cools, the responses no longer ask for read replicas. The clients stop spreading
//     their gets, and the nodes drop their copies at maxCopyAge.
//
// Package readcache enforces the bound. The estimates affect only where the load goes.

const (
	// DefaultHotReadRate is the number of gets per second at which a key gains read replicas.
	DefaultHotReadRate = 1000
	// readReplicaBytes limits the memory of a node's copies.
	readReplicaBytes = 8 << 20
	// maxCopyAge is the age at which a node drops a copy, whatever bound its readers accept.
	maxCopyAge = 5 * time.Second
	// maxSpread limits the effect of a wrong GetRequest.Spread.
	maxSpread = 64
)

// readReplicas holds a node's copies.
type readReplicas struct {
	copies          *readcache.Cache
	hits, refreshes atomic.Int64
}

// readReplicasFor returns the number of read replicas for a key with the given rate of gets: 2 at
// hotRate, and one more for each doubling. It grows slowly because a node's rate lags behind a
// change of the spread, so that a proportional number would oscillate.
func readReplicasFor(rate, hotRate float64) uint32 {
	if rate < hotRate {
		return 0
	}
	return uint32(1 + bits.Len64(uint64(rate/hotRate)))
}

// getStale starts a get that has a staleness bound.
func (c *call) getStale(q *api.GetRequest, o quorum.ReadOptions) (cancel func(cause error)) {
	s, r := c.server, &c.server.readReplicas
	rate := s.opts.HotKeys.Rate(hotkey.Read, c.key) * float64(min(max(q.GetSpread(), 1), maxSpread))
	wanted := readReplicasFor(rate, s.opts.HotReadRate)
	hot := wanted > 0 || q.GetSpread() > 0 // a new read replica has no rate of its own yet

	key := readcache.Key{Key: string(c.key), Level: readcache.LevelOf(q.GetLevel())}
	bound := min(time.Duration(q.GetMaxStalenessMs())*time.Millisecond, maxCopyAge)
	found := s.usableCopy(key, c.began, bound)
	switch {
	case found == nil && !hot:
		return s.opts.Quorum.StartGet(c.ctx, c.key, o, c.handleGetResult)
	case found == nil:
	case c.maxBytes > 0 && found.Bytes() > c.maxBytes:
		c.fail(&core.WithheldError{Bytes: found.Bytes()})
		return noCancel
	case !hot || found.Age(c.began) <= bound/2 || !found.ClaimRefresh():
		c.finishFromCopy(found, wanted)
		return noCancel
	}
	return s.opts.Quorum.StartGet(c.ctx, c.key, o, func(result *quorum.ReadResult, err error) {
		g, err := c.quorumResponse(result, err)
		if err != nil {
			if found != nil {
				found.AbandonRefresh()
			}
			// A withheld get runs again, with more memory.
			if old := s.usableCopy(key, c.began, bound); old != nil && !errors.As(err, new(*core.WithheldError)) {
				c.finishFromCopy(old, wanted)
			} else {
				c.fail(err)
			}
			return
		}
		began := c.began
		if mutants.Enabled(mutants.AgeCopyFromEnd) {
			began = s.opts.Now()
		}
		if r.copies.Put(key, began, g) { // spreading a key that no node can keep would add load
			r.refreshes.Add(1)
			g.ReadReplicas = wanted
		}
		c.finishGet(g)
	})
}

// usableCopy returns the copy that can answer a get with the given start and bound, or nil.
func (s *Server) usableCopy(key readcache.Key, began time.Time, bound time.Duration) *readcache.Copy {
	clusterMillis := int64(readcache.UnknownTime)
	if now, err := s.opts.Time.Checked(); err == nil {
		clusterMillis = now.Latest.UnixMilli()
	}
	return s.readReplicas.copies.Get(key, began, bound, clusterMillis)
}

// finishFromCopy answers a get from a copy.
func (c *call) finishFromCopy(found *readcache.Copy, readReplicas uint32) {
	c.server.readReplicas.hits.Add(1)
	g := found.Response(c.began)
	g.ReadReplicas = readReplicas
	c.finishGet(g)
}

// DropOldCopies frees the copies that no get can use any longer. Call it periodically.
func (s *Server) DropOldCopies() { s.readReplicas.copies.Trim(s.opts.Now(), maxCopyAge) }

// ReadReplicas returns the metrics of the node's copies.
func (s *Server) ReadReplicas() observe.ReadReplicas {
	r := &s.readReplicas
	copies, bytes := r.copies.Size()
	return observe.ReadReplicas{Copies: copies, Bytes: bytes, Hits: r.hits.Load(), Refreshes: r.refreshes.Load()}
}
