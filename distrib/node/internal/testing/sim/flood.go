package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// floodClients is the number of clients that take part in a flood. It is well above the number of
// operations on one key from which a node batches gets.
const floodClients = 12

func hasFloods(seed uint64) bool { return seed%8 == 6 }

// startFloods repeatedly sends many operations on one key through one node. The other clients pick
// their nodes at random, so few of their operations are batched.
//
// Only keys without linearizable operations are flooded. The search for a linearization is
// exponential in the number of concurrent overwrites.
func (w *world) startFloods() {
	keys := slices.DeleteFunc(slices.Clone(w.keys), func(key []byte) bool { return w.modes[string(key)] != eventual })
	if len(keys) == 0 {
		return
	}
	var clients []*client
	for range floodClients {
		clients = append(clients, w.addClient())
	}
	var flood func()
	flood = func() {
		if w.loadStopped() {
			return
		}
		nodes := w.presentNodes()
		key, via := string(keys[w.rng.IntN(len(keys))]), nodes[w.rng.IntN(len(nodes))]
		writeRate := []int{100, 500, 900}[w.rng.IntN(3)]
		w.flooded = via
		w.after(w.between(0, 20*w.maxDelay), func() { w.flooded = nil })
		for _, c := range clients {
			if !c.busy {
				c.busy = true
				w.after(w.between(0, w.maxDelay), func() { c.flood(key, via, writeRate, 3) })
			}
		}
		w.after(w.between(500*time.Millisecond, 2*time.Second), flood)
	}
	flood()
}

// congestion returns the additional delay of a reply to n. A flood delays the replies to its node,
// so that writes through other nodes can begin and end while a batch is in flight.
func (w *world) congestion(n *node) time.Duration {
	if n != w.flooded {
		return 0
	}
	return w.between(0, 10*w.maxDelay)
}

// flood runs a number of gets and overwrites without a pause. Most of them have the same level, and
// go to via.
func (c *client) flood(key string, via *node, writeRate, left int) {
	if c.busy = left > 0; !c.busy {
		return
	}
	x := c.newRead(key, true, nil)
	if c.w.chance(writeRate) {
		x = c.randomWrite(key, check.Overwrite, nil)
	}
	if c.w.chance(800) {
		x.atLevel(api.Consistency_QUORUM, numOwners/2+1)
		x.level.Strict, x.repair = false, false
	}
	if !x.writes() || c.w.chance(700) {
		x.via = via
	}
	x.then = func(*response) { c.flood(key, via, writeRate, left-1) }
	if x.writes() {
		c.write(x)
	} else {
		c.runRead(x)
	}
}
