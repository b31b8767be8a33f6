package replica

import (
	"bytes"
	"slices"
	"sync"

	"github.com/zeebo/xxh3"
)

// stripe is the lock for a group of keys.
type stripe struct {
	sync.Mutex        // held while one of the keys is written
	needsSync  uint64 // the number of the Sync that makes the stripe's writes durable
}

// stripes is the number of lock stripes. It is large because a write may hold its lock for the
// duration of an fsync.
const stripes = 4096

// lock locks and returns the stripe of key, once admit allows it.
func (r *Replica) lock(key []byte) *stripe {
	s := r.stripeOf(key)
	for {
		s.Lock()
		wait := r.admit(key)
		if wait == nil {
			return s
		}
		s.Unlock()
		<-wait
	}
}

// admit returns nil if no DeleteRange or backfill keeps the holder of key's lock from using the
// key. Otherwise the caller must release the lock, wait for the channel and try again.
func (r *Replica) admit(key []byte) <-chan struct{} {
	if f := r.deleting.Load(); f != nil && f.has(key) {
		return f.done
	}
	return r.backfilling.Load().admit(key)
}

// forEachLockedGroup splits the indexes of n keys into groups, and calls do for each while it holds
// the locks of the group's keys. It stops at the first error.
func (r *Replica) forEachLockedGroup(n int, keyAt func(int) []byte, do func(group []int) error) (err error) {
	rest := make([]int, n)
	for i := range rest {
		rest[i] = i
	}
	for len(rest) > 0 && err == nil {
		var group []int
		var locked stripeList
		group, rest, locked = r.lockSome(keyAt, rest)
		err = do(group)
		locked.unlock()
	}
	return err
}

// lockSome locks the keys with the given indexes. It waits for the first key and only tries the
// others. It returns the locked indexes in got and the others in rest. It never waits while it
// holds a lock, because one slow write would then block all the keys locked so far. got has no key
// twice, because a batch does not see its own writes.
func (r *Replica) lockSome(keyAt func(int) []byte, indexes []int) (got, rest []int, locked stripeList) {
	first := keyAt(indexes[0])
	has := [stripes]bool{}
	has[r.hash(first)%stripes] = true
	got = append(make([]int, 0, len(indexes)), indexes[0])
	locked = append(make(stripeList, 0, len(indexes)), r.lock(first))
	for _, at := range indexes[1:] {
		key := keyAt(at)
		stripe := r.hash(key) % stripes
		repeated := has[stripe] && slices.ContainsFunc(got, func(i int) bool { return bytes.Equal(keyAt(i), key) })
		if s := &r.locks[stripe]; !has[stripe] && s.TryLock() {
			has[stripe] = true
			locked = append(locked, s)
		}
		if has[stripe] && !repeated && r.admit(key) == nil {
			got = append(got, at)
		} else {
			rest = append(rest, at)
		}
	}
	return got, rest, locked
}

type stripeList []*stripe

func (l stripeList) unlock() {
	for _, s := range l {
		s.Unlock()
	}
}

// hash is deterministic across processes. Stripe assignment determines which writes wait for an
// fsync, and simulator runs must be reproducible.
func (r *Replica) hash(key []byte) uint64 { return xxh3.HashSeed(key, r.opts.Node) }

func (r *Replica) stripeOf(key []byte) *stripe { return &r.locks[r.hash(key)%stripes] }

// awaitStripes waits for the current holders of all keys' locks.
func (r *Replica) awaitStripes() {
	for i := range r.locks {
		await(&r.locks[i].Mutex)
	}
}

// await waits until the current holder of mu, if any, releases it.
func await(mu *sync.Mutex) {
	mu.Lock()
	defer mu.Unlock()
}
