package sim

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// writeColdKeys schedules one write of each cold key, together with faults that are aimed at it.
// Later writes and read repair would hide a failure of hints and anti-entropy, so no other client
// uses the key.
func (w *world) writeColdKeys(kind int) {
	write := []func(*client, []byte){(*client).writeAndCrash, (*client).writeHint, (*client).writeAndWipe}[kind]
	for _, key := range w.keys[len(w.keys)-w.coldKeys:] {
		c, write := w.addClient(), write
		if w.modes[string(key)] == mixed {
			write = (*client).writeToMinority
		}
		w.after(w.between(0, w.loadDuration), func() { write(c, key) })
	}
}

// coldWrite returns the only write of a key.
func (c *client) coldWrite(key []byte, then func()) *operation {
	absent := &response{context: core.AppendContext(nil, key, vclock.Clock{})}
	x := c.newWrite(string(key), check.CausalMerge, absent)
	c.busy, x.maxNodes, x.retriesLeft = true, 1, 0
	x.then = func(*response) {
		c.busy = false
		then()
	}
	return x
}

// writeAndCrash crashes the coordinator in the middle of a write, unless it is an owner.
func (c *client) writeAndCrash(key []byte) {
	w := c.w
	x := c.coldWrite(key, func() {})
	x.onExecute = func(p *process) {
		if !slices.Contains(w.owners(key), p.n) {
			w.after(w.between(0, w.maxDelay), func() { w.injectUnlessHealing(crash, p.n) })
		}
	}
	c.write(x)
}

// writeHint writes while one owner is unreachable. The node that holds the hint may then lose its
// disk.
func (c *client) writeHint(key []byte) {
	w := c.w
	owners := w.owners(key)
	absent := owners[w.rng.IntN(len(owners))]
	duration := w.between(time.Second, 3*time.Second)
	for _, n := range w.nodes {
		w.partition(n, absent, true, duration)
	}
	c.write(c.coldWrite(key, func() {
		w.after(w.between(0, time.Second), func() {
			for _, n := range w.presentNodes() {
				if len(recordOn(n.store, core.HintPrefix(absent.id), key)) > 0 {
					w.injectUnlessHealing(wipe, n)
				}
			}
		})
	}))
}

// writeAndWipe wipes or corrupts an owner after a write at ALL, and reads at ONE while that owner
// recovers.
func (c *client) writeAndWipe(key []byte) {
	w := c.w
	c.write(c.coldWrite(key, func() {
		owners := w.owners(key)
		if w.allHealthy() {
			w.injectUnlessHealing([]fault{wipe, corrupt}[w.rng.IntN(2)], owners[w.rng.IntN(len(owners))])
			c.poll(60, func() *operation { return c.newRead(string(key), true, nil).atLevel(api.Consistency_ONE, 1) })
		}
	}).atLevel(api.Consistency_ALL, numOwners))
}

// hasMinorityWrites reports whether the cold keys of a seed are mixed keys for writeToMinority.
func hasMinorityWrites(seed uint64) bool { return seed%8 == 5 }

// writeToMinority writes at ONE through an owner whose messages are dropped for a moment. It then
// reads linearizably and eventually, while that owner may still have the only copy.
func (c *client) writeToMinority(key []byte) {
	w := c.w
	owners := w.owners(key)
	x := c.coldWrite(key, func() {
		c.poll(20, func() *operation { return c.newRead(string(key), w.chance(500), nil) })
	}).atLevel(api.Consistency_ONE, 1)
	x.via = owners[w.rng.IntN(len(owners))]
	x.onExecute = func(p *process) {
		for _, n := range w.nodes {
			w.partition(p.n, n, true, w.maxDelay)
		}
	}
	c.write(x)
}

// poll runs a number of reads at short intervals, unless the load ends first.
func (c *client) poll(reads int, newRead func() *operation) {
	c.busy = reads > 0 && !c.w.loadStopped()
	if !c.busy {
		return
	}
	x := newRead()
	x.then = func(*response) { c.w.after(20*time.Millisecond, func() { c.poll(reads-1, newRead) }) }
	c.runRead(x)
}
