package quorum

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestNothingIsLost runs clients through all nodes while nodes go down, slow down, are partitioned
// and lose messages. After healing, the owners of each key must agree. Every acknowledged write
// must be present or overwritten by a write that saw it, and no overwritten write may remain.
func TestNothingIsLost(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(60)) {
		synctest.Test(t, func(t *testing.T) { checkNoLostWrites(t, seed, false) })
	}
}

// TestOverwrittenValuesStayGone is like TestNothingIsLost, with one key that is overwritten
// repeatedly. Each write is reserved once, and stored again through other coordinators, both at
// once if it has failed and after a delay of up to a minute. Merge requests may arrive late.
func TestOverwrittenValuesStayGone(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(60)) {
		synctest.Test(t, func(t *testing.T) { checkNoLostWrites(t, seed, true) })
	}
}

type acked struct {
	seen map[int]bool
	ok   bool
}

func checkNoLostWrites(t *testing.T, seed uint64, retry bool) {
	c := newCluster(t, seed)
	rng := rand.New(rand.NewPCG(seed, 2))
	keys, steps := []string{"a", "b", "c", "d", "e", "f"}, 15
	if retry {
		keys, steps = keys[:1], 60
	}
	var mu sync.Mutex // guards writes
	writes := map[string][]acked{}
	var clients, background sync.WaitGroup
	for client := range 4 {
		rng := rand.New(rand.NewPCG(seed, uint64(10+client)))
		clients.Go(func() {
			context := map[string]vclock.Clock{}
			seen := map[string]map[int]bool{}
			for range steps {
				co, key := c.coordinator(1+rng.Uint64N(5)), keys[rng.IntN(len(keys))]
				if _, read := seen[key]; rng.IntN(2) == 0 || (retry && !read) {
					got, err := co.Get(t.Context(), []byte(key), ReadOptions{R: 1 + rng.IntN(3)})
					if err == nil {
						context[key], seen[key] = got.Context, map[int]bool{}
						for _, s := range got.Record {
							seen[key][number(s)] = true
						}
					}
				} else {
					mu.Lock()
					n := len(writes[key])
					writes[key] = append(writes[key], acked{seen: seen[key]})
					mu.Unlock()
					o := WriteOptions{W: 1 + rng.IntN(3), Context: context[key]}
					var err error
					if retry {
						err = putWithRetries(c, rng, &background, co, []byte(key), fmt.Sprint(n), o)
					} else {
						_, err = co.Put(t.Context(), []byte(key), value(fmt.Sprint(n)), o)
					}
					mu.Lock()
					writes[key][n].ok = err == nil
					mu.Unlock()
					delete(context, key)
					delete(seen, key)
				}
				if retry {
					background.Go(co.Wait)
				} else {
					co.Wait()
				}
			}
		})
	}
	late := 0
	if retry {
		late = 1
	}
	stop := make(chan struct{})
	var faults sync.WaitGroup
	faults.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(20 * time.Millisecond):
			}
			id, other := 1+rng.Uint64N(5), 1+rng.Uint64N(5)
			c.mu.Lock()
			switch rng.IntN(6 + late) {
			case 6:
				clear(c.mergeDelay)
				c.mergeDelay[id] = time.Duration(rng.IntN(5000)) * time.Millisecond
			case 0:
				clear(c.down)
				c.down[id] = true
			case 1:
				clear(c.cut)
				c.cut[[2]uint64{id, other}] = id != other
			case 2:
				clear(c.down)
				clear(c.cut)
			case 3:
				c.lossy = !c.lossy
			case 4:
				clear(c.slow)
				c.slow[id] = 300 * time.Millisecond
			case 5:
				clear(c.syncDelay)
				c.syncDelay[id] = 300 * time.Millisecond
			}
			c.mu.Unlock()
		}
	})
	clients.Wait()
	close(stop)
	faults.Wait()
	background.Wait()
	c.wait()
	c.heal()
	for _, key := range keys {
		held := map[int]bool{}
		for _, s := range c.convergedRecord(key) {
			held[number(s)] = true
		}
		overwritten := map[int]bool{}
		var mark func(n int)
		mark = func(n int) {
			for m := range writes[key][n].seen {
				if !overwritten[m] {
					overwritten[m] = true
					mark(m)
				}
			}
		}
		for n := range held {
			mark(n)
		}
		for n, w := range writes[key] {
			require.False(t, held[n] && overwritten[n], "seed %d: write %d of %s is still present, although a surviving write overwrote it", seed, n, key)
			require.True(t, !w.ok || held[n] || overwritten[n], "seed %d: write %d of %s was acknowledged but is lost", seed, n, key)
		}
	}
}

// putWithRetries reserves and stores a write through co, and retries a failed store once. It also
// adds a much later store to background.
func putWithRetries(c *cluster, rng *rand.Rand, background *sync.WaitGroup, co *Coordinator, key []byte, text string, o WriteOptions) error {
	ticket, err := c.reserve(co, key, o)
	if err != nil {
		return err
	}
	delay, late := time.Duration(rng.IntN(1<<rng.IntN(17)))*time.Millisecond, c.coordinator(1+rng.Uint64N(5))
	background.Go(func() {
		time.Sleep(delay)
		_, _ = c.store(late, key, ticket, text, o) // any outcome is correct
	})
	if _, err = c.store(co, key, ticket, text, o); err != nil {
		_, err = c.store(c.coordinator(1+rng.Uint64N(5)), key, ticket, text, o)
	}
	return err
}

func number(s distrib.Sibling) (n int) {
	if _, err := fmt.Sscan(string(s.Value.Data), &n); err != nil {
		panic(err)
	}
	return n
}
