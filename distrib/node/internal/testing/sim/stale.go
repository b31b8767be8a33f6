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

// checkAge checks the response to a get with a staleness bound that reached p at began. The age of
// a copy must cover the time since the start of the latest refresh that p has completed.
//
// The check of the history rarely notices an age that is slightly too low. It needs a write that
// completes during a refresh, and that the refresh misses.
func (p *process) checkAge(x *operation, g *api.GetResponse, began time.Duration) {
	age := time.Duration(ageOf(g))
	if age == 0 {
		p.lastRefresh = max(p.lastRefresh, began)
		return
	}
	if least := began - p.lastRefresh; age < least {
		p.w.history.violation(p.w, "%q: n%d reports a copy of age %s, but its latest refresh began %s before the get", x.Key, p.n.id, age, least)
	}
}

// ageOf returns the age that g states, in the unit of check.Step. g may be nil.
func ageOf(g *api.GetResponse) int64 { return int64(time.Duration(g.GetAgeMs()) * time.Millisecond) }
