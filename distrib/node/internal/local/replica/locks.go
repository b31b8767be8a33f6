package replica

import (
	"bytes"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/zeebo/xxh3"
)

// keyLocks serializes the writes of each key, keeps them out of the ranges that are being deleted
// or backfilled, and tracks which of them are durable.
type keyLocks struct {
	seed    uint64
	stripes [stripes]stripe // indexed by key hash

	rangeMu     sync.Mutex // serializes DeleteRange, backfills, and the steps of DigestTree.Update and IndexVersions
	deleting    atomic.Pointer[rangeDeletion]
	backfilling atomic.Pointer[backfill]

	// Syncs are numbered in the order in which they start.
	syncsStarted, syncsDone atomic.Uint64 // the highest number started, and the highest completed
}

// stripe is the lock for a group of keys.
type stripe struct {
	sync.Mutex        // held while one of the keys is written
	needsSync  uint64 // the number of the Sync that makes the stripe's writes durable
}

// stripes is the number of lock stripes. It is large because a write may hold its lock for the
// duration of an fsync.
const stripes = 4096

// lock locks and returns the stripe of key, once admit allows it.
func (l *keyLocks) lock(key []byte) *stripe {
	s := l.stripeOf(key)
	for {
		s.Lock()
		wait := l.admit(key)
		if wait == nil {
			return s
		}
		s.Unlock()
		<-wait
	}
}

// admit returns nil if no DeleteRange or backfill keeps the holder of key's lock from using the
// key. Otherwise the caller must release the lock, wait for the channel and try again.
func (l *keyLocks) admit(key []byte) <-chan struct{} {
	if f := l.deleting.Load(); f != nil && f.has(key) {
		return f.done
	}
	return l.backfilling.Load().admit(key)
}

// forEachGroup splits the indexes of n keys into groups, and calls do for each while it holds
// the locks of the group's keys. It stops at the first error.
func (l *keyLocks) forEachGroup(n int, keyAt func(int) []byte, do func(group []int) error) (err error) {
	rest := make([]int, n)
	for i := range rest {
		rest[i] = i
	}
	for len(rest) > 0 && err == nil {
		var group []int
		var locked stripeList
		group, rest, locked = l.lockSome(keyAt, rest)
		err = do(group)
		locked.unlock()
	}
	return err
}

// lockSome locks the keys with the given indexes. It waits for the first key and only tries the
// others. It returns the locked indexes in got and the others in rest. It never waits while it
// holds a lock, because one slow write would then block all the keys locked so far. got has no key
// twice, because a batch does not see its own writes.
func (l *keyLocks) lockSome(keyAt func(int) []byte, indexes []int) (got, rest []int, locked stripeList) {
	first := keyAt(indexes[0])
	has := [stripes]bool{}
	has[l.hash(first)%stripes] = true
	got = append(make([]int, 0, len(indexes)), indexes[0])
	locked = append(make(stripeList, 0, len(indexes)), l.lock(first))
	for _, at := range indexes[1:] {
		key := keyAt(at)
		stripe := l.hash(key) % stripes
		repeated := has[stripe] && slices.ContainsFunc(got, func(i int) bool { return bytes.Equal(keyAt(i), key) })
		if s := &l.stripes[stripe]; !has[stripe] && s.TryLock() {
			has[stripe] = true
			locked = append(locked, s)
		}
		if has[stripe] && !repeated && l.admit(key) == nil {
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
func (l *keyLocks) hash(key []byte) uint64 { return xxh3.HashSeed(key, l.seed) }

func (l *keyLocks) stripeOf(key []byte) *stripe { return &l.stripes[l.hash(key)%stripes] }

// awaitWrites waits for a backfill in progress, and then for the writes in flight.
func (l *keyLocks) awaitWrites() {
	if b := l.backfilling.Load(); b != nil {
		<-b.done
	}
	l.awaitStripes()
}

// awaitStripes waits for the current holders of all keys' locks.
func (l *keyLocks) awaitStripes() {
	for i := range l.stripes {
		await(&l.stripes[i].Mutex)
	}
}

// await waits until the current holder of mu, if any, releases it.
func await(mu *sync.Mutex) {
	mu.Lock()
	defer mu.Unlock()
}

// markUnsynced notes that the locked stripe s has a write that only a later sync makes durable.
func (l *keyLocks) markUnsynced(s *stripe) { s.needsSync = l.syncsStarted.Load() + 1 }

// isDurable reports whether a sync has followed all marked writes of the locked stripe s.
func (l *keyLocks) isDurable(s *stripe) bool { return s.needsSync <= l.syncsDone.Load() }

// beginSync returns the number of a sync that is about to start.
func (l *keyLocks) beginSync() uint64 { return l.syncsStarted.Add(1) }

// noteSynced records that the sync with the number n has succeeded.
func (l *keyLocks) noteSynced(n uint64) {
	for {
		last := l.syncsDone.Load()
		if last >= n || l.syncsDone.CompareAndSwap(last, n) {
			return
		}
	}
}
