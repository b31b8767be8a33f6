package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
)

// floodClients is the number of clients that take part in a flood. It is well above the number of
// operations on one key from which a node batches gets and overwrites.
const floodClients = 12

// startFloods repeatedly sends many operations on one key through one node. The other clients pick
// their nodes at random, so few of their operations are batched.
func (w *world) startFloods() {
	keys := slices.DeleteFunc(slices.Clone(w.keys), func(key []byte) bool {
		return w.modes[string(key)] != eventual && w.modes[string(key)] != mixed
	})
	if len(keys) == 0 {
		return
	}
	var clients []*client
	for range floodClients {
		clients = append(clients, w.addClient())
	}
	var flood func()
	flood = func() {
		if w.healing {
			return
		}
		nodes := w.presentNodes()
		key, via := string(keys[w.rng.IntN(len(keys))]), nodes[w.rng.IntN(len(nodes))]
		writeRate := []int{100, 500, 900}[w.rng.IntN(3)]
		for _, c := range clients {
			if !c.busy {
				c.busy = true
				w.after(w.between(0, w.maxDelay), func() { c.flood(key, via, writeRate, 2) })
			}
		}
		w.after(w.between(500*time.Millisecond, 2*time.Second), flood)
	}
	flood()
}

// flood runs a number of gets and overwrites without a pause, most of them at the same level.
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
	x.via, x.then = via, func(*response) { c.flood(key, via, writeRate, left-1) }
	if x.writes() {
		c.write(x)
	} else {
		c.attempt(x)
	}
}
