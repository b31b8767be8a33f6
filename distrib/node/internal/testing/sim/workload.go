package sim

import (
	"bytes"
	"strconv"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// keyMode determines which operations clients run on a key.
type keyMode uint8

const (
	eventual   keyMode = iota
	linearOnly         // only linearizable operations
	mixed              // both linearizable and eventual operations
	counting           // compare-and-swap increments and reads
	locking            // a lock with a TTL
	numKeyModes
)

var (
	// lastWriteWins is the namespace of some of the eventual keys.
	lastWriteWins = &core.Namespace{Name: "lww", Resolver: "last-write-wins", Promote: distrib.PromoteOnDemand}
	// alwaysLinearizable is the namespace of some of the keys that have only linearizable writes.
	alwaysLinearizable = &core.Namespace{Name: "always", Promote: distrib.PromoteAlways}
	// ordered is the namespace of the other keys, in the seeds that have a partition.
	ordered = &core.Namespace{Name: "ordered", Promote: distrib.PromoteOnDemand, Ordered: true}
)

// namespaceOf returns the name of the namespace of a stored key, or "".
func namespaceOf(key string) string {
	for _, ns := range []*core.Namespace{lastWriteWins, alwaysLinearizable, ordered} {
		if _, ok := ns.Cut([]byte(key)); ok {
			return ns.Name
		}
	}
	return ""
}

func isLastWriteWins(key string) bool { return namespaceOf(key) == lastWriteWins.Name }

// next starts a random operation after a think time.
func (c *client) next() {
	w := c.w
	c.busy = false
	w.after(w.pace()+w.between(time.Millisecond, w.maxThinkTime), func() {
		if w.loadStopped() {
			return
		}
		c.busy = true
		i := w.rng.IntN(len(w.keys) - w.coldKeys)
		if w.chance(w.hotKeyRate) {
			i = 0
		}
		key := string(w.keys[i])
		if c.stickyKey != "" && w.chance(500) {
			key = c.stickyKey
		}
		c.stickyKey = ""
		switch mode := w.modes[key]; {
		case w.allowsTransactions(key) && w.chance(600):
			c.transact(key)
		case w.isIdle(key):
			c.idle(key, mode == eventual || (mode == mixed && w.chance(500)))
		case w.piles && key == string(w.keys[0]):
			c.pileUp(key)
		case mode == eventual || (mode == mixed && (w.now < w.linearFrom || w.chance(500))):
			c.operateEventual(key)
		case w.chance(100):
			c.read(key, c.done)
		case mode == counting:
			c.count(key)
		case mode == locking:
			c.lock(key)
		default:
			c.operateLinearizable(key)
		}
	})
}

// burst is a run of operations without a pause.
type burst struct {
	start     time.Duration
	size, ran int
}

// pace returns how long the next operation must wait for its burst to start. Bursts create
// contention, and the pauses between them keep a run cheap.
func (w *world) pace() time.Duration {
	b := &w.burst
	b.ran++
	if b.ran > b.size {
		start := max(w.now, b.start+time.Duration(b.size)*time.Second/time.Duration(w.operationRate))
		*b = burst{start: start, size: 10 + w.rng.IntN(50)}
		if w.chance(200) {
			w.injectSoon(start-w.now, 5*w.maxThinkTime)
		}
	}
	return max(0, b.start-w.now)
}

// done ends a sequence of operations.
func (c *client) done(*response) { c.next() }

// ifOK returns a continuation that calls f after a successful read, and otherwise moves on.
func (c *client) ifOK(f func(*response)) func(*response) {
	return func(r *response) {
		if r == nil {
			c.next()
		} else {
			f(r)
		}
	}
}

// isIdle reports whether a key is in a period without new values. Such periods occur in scenarios
// with topology changes, because new writes reach the new owners directly and would hide a failed
// transfer. They also occur in scenarios with reaping.
func (w *world) isIdle(key string) bool {
	return (w.changes || w.reaps) && (int(key[len(key)-1])+int(w.now/w.idlePeriod))%3 != 0
}

// idle reads a key. In scenarios with reaping, it deletes the key if it has a value without a TTL.
func (c *client) idle(key string, isEventual bool) {
	read := c.get
	if isEventual {
		read = c.read
	}
	read(key, c.ifOK(func(r *response) {
		switch {
		case !c.w.reaps || len(r.values) == 0 || r.expires:
			c.next()
		case isEventual && c.w.chance(c.w.overwriteRate):
			c.write(c.newWrite(key, check.Overwrite, nil).asDelete())
		case isEventual:
			c.write(c.newWrite(key, check.CausalMerge, r).asDelete())
		default:
			c.write(c.newWrite(key, check.IfContextDescends, r).asDelete())
		}
	}))
}

// operateEventual runs an eventual read, a write without a context, a write with the context of an
// earlier read or write, or a read-modify-write.
func (c *client) operateEventual(key string) {
	w := c.w
	write := func(r *response) {
		if r == nil {
			c.write(c.randomWrite(key, check.Overwrite, nil))
		} else {
			c.write(c.randomWrite(key, check.CausalMerge, r))
		}
	}
	switch {
	case w.chance(250):
		c.read(key, c.done)
	case w.chance(w.overwriteRate):
		write(nil)
	case c.latest[key] != nil && w.chance(300):
		write(c.latest[key])
	default:
		c.read(key, c.ifOK(write))
	}
}

// pileUp writes with the client's first context of the key, which adds a sibling every time. After
// a refusal it writes with a current context or without one.
func (c *client) pileUp(key string) {
	switch {
	case c.refused:
		c.refused = false
		c.read(key, c.ifOK(func(r *response) {
			if c.w.chance(500) {
				c.write(c.newWrite(key, check.Overwrite, nil))
			} else {
				c.write(c.newWrite(key, check.CausalMerge, r))
			}
		}))
	case c.first[key] == nil:
		c.read(key, c.done)
	default:
		c.write(c.newWrite(key, check.CausalMerge, c.first[key]).withTTL(c.w.randomTTL()))
	}
}

// operateLinearizable runs a linearizable read, write or compare-and-swap.
func (c *client) operateLinearizable(key string) {
	swap := func(r *response) {
		switch {
		case c.w.chance(500):
			c.write(c.randomWrite(key, check.IfContextDescends, r))
		case len(r.values) == 0:
			c.write(c.randomWrite(key, check.IfAbsent, nil))
		default:
			c.write(c.randomWrite(key, check.IfValue, nil).expecting(r.values[0]))
		}
	}
	switch n := c.w.rng.IntN(20); {
	case n < 9:
		c.get(key, c.done)
	case n < 13:
		c.write(c.randomWrite(key, check.Always, nil))
	case n == 13:
		c.write(c.randomWrite(key, check.IfAbsent, nil))
	case n == 14:
		c.updateUncommitted(key)
	case n < 17 && c.latest[key] != nil:
		swap(c.latest[key])
	default:
		c.get(key, c.ifOK(swap))
	}
}

// count reads a counter, or adds one to it with a compare-and-swap.
func (c *client) count(key string) {
	increment := func(r *response) {
		if len(r.values) == 0 {
			c.write(c.newWrite(key, check.IfAbsent, nil).withValue(successor(r)))
		} else {
			c.write(c.newWrite(key, check.IfValue, nil).expecting(r.values[0]).withValue(successor(r)))
		}
	}
	switch {
	case c.w.chance(150):
		c.get(key, c.done)
	case c.latest[key] != nil && c.w.chance(700):
		increment(c.latest[key])
	case c.w.chance(500):
		c.updateUncommitted(key)
	default:
		c.get(key, c.ifOK(increment))
	}
}

// successor returns the value that follows the counter in r.
func successor(r *response) []byte {
	n := 0
	if len(r.values) > 0 {
		n = must(strconv.Atoi(string(r.values[0])))
	}
	return strconv.AppendInt(nil, int64(n+1), 10)
}

// updateUncommitted starts a read that may return an uncommitted value.
func (c *client) updateUncommitted(key string) {
	x := c.newRead(key, false, c.done)
	x.allowUncommitted, x.level = true, levelLinearizable
	c.runRead(x)
}

// swapUncommitted starts a swap that builds on an uncommitted value, which may never commit.
func (c *client) swapUncommitted(key string, r *response) {
	x := c.newWrite(key, check.IfAbsent, nil)
	x.allowUncommitted = c.w.chance(800)
	if len(r.values) > 0 {
		x.If, x.Expect = check.IfWritten, string(r.found[0][:])
	}
	if c.w.modes[key] == counting {
		x.withValue(successor(r))
	}
	c.write(x)
}

// lock tries to acquire a lock. Its holder renews it, releases it or lets it expire. The version of
// each acquisition is its fencing token.
func (c *client) lock(key string) {
	w, r := c.w, c.latest[key]
	ttl := w.between(minTTL, maxTTL)
	holds := r != nil && len(r.found) == 1 && clientOf(r.found[0]) == c.id
	switch {
	case holds && w.chance(20):
		c.write(c.newWrite(key, check.IfWritten, nil).expecting(r.found[0][:]).withTTL(ttl))
	case holds && w.chance(20):
		c.write(c.newWrite(key, check.IfWritten, nil).expecting(r.found[0][:]).asDelete())
	case holds || w.chance(300):
		c.get(key, c.done)
	default:
		c.write(c.newWrite(key, check.IfAbsent, nil).withTTL(ttl))
	}
}

// randomWrite returns a put, which may have a TTL, or sometimes a delete.
func (c *client) randomWrite(key string, condition check.Condition, context *response) *operation {
	x := c.newWrite(key, condition, context)
	switch {
	case c.w.chance(150):
		return x.asDelete()
	case !x.Eventual && c.w.chance(300): // large enough to be omitted from Paxos promises
		x.withValue(c.w.randomValue(bytes.Repeat(x.Op[:], register.LargeBytes/opBytes)))
	}
	return x.withTTL(c.w.randomTTL())
}

// The range of TTLs.
const minTTL, maxTTL = 200 * time.Millisecond, 4 * time.Second

// randomTTL returns a TTL, or usually 0 for none.
func (w *world) randomTTL() time.Duration {
	if w.chance(w.ttlRate) {
		return w.upTo(minTTL, 2*minTTL, maxTTL) // a busy key is overwritten before a long TTL ends
	}
	return 0
}

// finalReads reads each key one last time at ALL, after a linearizable read if the key has a
// register.
func (w *world) finalReads() {
	for _, stored := range w.keys {
		c, key := w.addClient(), string(stored)
		c.busy = true
		readAll := func() { c.finalRead(key, true, 10, func() { c.busy = false }) }
		if w.modes[key] == eventual {
			readAll()
		} else {
			c.finalRead(key, false, 10, readAll)
		}
	}
	w.awaitQuiescence()
}

// finalRead reads a key, with up to tries retries. The read must succeed, since all faults have
// ended.
func (c *client) finalRead(key string, isEventual bool, tries int, then func()) {
	x := c.newRead(key, isEventual, func(r *response) {
		switch {
		case r != nil:
			then()
		case tries == 0:
			c.w.history.violation(c.w, "%q: the final read failed although all faults have ended", key)
			then()
		default:
			c.w.after(500*time.Millisecond, func() { c.finalRead(key, isEventual, tries-1, then) })
		}
	})
	x.Final = true
	if isEventual {
		x.level, x.Owners = levelAll, numOwners
	}
	c.runRead(x)
}
