package sim

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/readcache"
)

// staleReader is a client that reads the first key with staleness bounds. It has a cache, as the Go
// client may, and treats every node as a read replica.
type staleReader struct {
	*client
	cache    *readcache.Cache
	filledBy map[readcache.Key]*operation // the read that last filled each copy
}

// staleReadInterval is the average pause between two reads of a staleReader.
const staleReadInterval = 50 * time.Millisecond

func hasStaleReaders(seed uint64) bool { return seed%5 == 1 }

// startStaleReaders starts clients that read with staleness bounds until the load ends.
func (w *world) startStaleReaders() {
	for range 2 {
		r := &staleReader{client: w.addClient(), cache: readcache.New(1 << 20), filledBy: map[readcache.Key]*operation{}}
		r.next()
	}
}

func (r *staleReader) next() {
	r.busy = false
	r.w.after(r.w.between(0, 2*staleReadInterval), func() {
		if !r.w.loadStopped() {
			r.busy = true
			r.read()
		}
	})
}

// read runs one get, through the cache if it has a usable copy.
func (r *staleReader) read() {
	w := r.w
	x := r.newOperation(string(w.keys[0]), true, func(*response) { r.next() })
	bound := w.upTo(time.Millisecond, 300*time.Millisecond, time.Second, 3*time.Second).Truncate(time.Millisecond)
	x.MaxStaleness, x.Eventual = int64(bound), true // a copy is not linearizable in any namespace
	key, began := readcache.Key{Key: x.Key, Level: readcache.LevelOf(x.level)}, startTime.Add(w.now)
	if found := r.cache.Get(key, began, bound, readcache.UnknownTime); found != nil {
		w.stats.ClientCacheHits++
		x.WrongClock = r.filledBy[key].WrongClock
		r.onValues(x, found.Response(began))
		return
	}
	x.onGet = func(g *api.GetResponse) {
		if g.AgeMs > 0 {
			w.stats.ReadReplicaHits++
		}
		r.cache.Put(key, began, g)
		r.filledBy[key] = x
	}
	r.runRead(x)
}

// ageOf returns the age that g states, in the unit of check.Step. g may be nil.
func ageOf(g *api.GetResponse) int64 { return int64(time.Duration(g.GetAgeMs()) * time.Millisecond) }
