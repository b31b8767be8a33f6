// Package hlc implements a node's hybrid logical clock (Kulkarni, Demirbas, Madappa, Avva, Leone,
// "Logical physical clocks", OPODIS 2014). Its timestamps are never lower than the wall clock or
// than a timestamp observed from another node. They increase strictly, even across restarts,
// because the clock persists an upper bound on them: the ceiling.
//
//	c, err := hlc.Open(store, time.Now) // once, at node start
//	at := c.Tick()
//	err = c.Observe(remote)  // a timestamp from another node
//	err = c.ExtendCeiling()  // once per second
//
// A Clock is safe for concurrent use.
//
// There is one exception. If the clock is further ahead of the wall clock than any remote timestamp
// may be, the clock steps back to it and lowers its ceiling. That happens after a wrong wall clock
// has been corrected, or after dozens of restarts in quick succession. Callers must therefore not
// rely on timestamps to be unique. They must not judge expiry by them either, because they can be a
// minute ahead; see package clockoffset.
package hlc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// MaxAhead is how far a remote timestamp may be ahead of the local wall clock.
const MaxAhead = time.Minute

// ceilingWindow is how far the ceiling is set ahead of the last timestamp. After a restart the
// clock resumes from the ceiling.
const ceilingWindow = 3 * time.Second

// Clock is a hybrid logical clock. It is safe for concurrent use.
type Clock struct {
	wall  func() time.Time
	store core.Store // persists the ceiling; nil for an in-memory clock

	raiseMu sync.Mutex // serializes raise; acquired before mu

	mu      sync.Mutex // guards the fields below
	last    distrib.Timestamp
	ceiling distrib.Timestamp // durable upper bound on all timestamps returned
}

// New returns a clock that is not persisted across restarts.
func New(wall func() time.Time) *Clock { return &Clock{wall: wall} }

// ceilingKey is the store key of the ceiling, which is encoded as 8 big-endian bytes.
var ceilingKey = []byte{byte(core.SpaceMeta), 'c', 'e', 'i', 'l', 'i', 'n', 'g'}

// Open returns a clock that persists its ceiling in s and resumes above the stored ceiling.
func Open(s core.Store, wall func() time.Time) (*Clock, error) {
	c := &Clock{wall: wall, store: s}
	b, err := s.Get(ceilingKey)
	switch {
	case errors.Is(err, core.ErrNotFound):
		return c, nil
	case err != nil:
		return nil, fmt.Errorf("read clock ceiling: %w", err)
	case len(b) != 8:
		return nil, fmt.Errorf("stored clock ceiling is %d bytes, want 8", len(b))
	}
	c.ceiling = distrib.Timestamp(binary.BigEndian.Uint64(b))
	c.last = c.ceiling
	return c, nil
}

// Tick returns a timestamp above all earlier ones and above those in seen. It ignores timestamps in
// seen that are more than MaxAhead ahead of the wall clock, so that one bad clock cannot drag this
// one forward.
func (c *Clock) Tick(seen ...distrib.Timestamp) distrib.Timestamp {
	at, ceiling := c.next(seen)
	if c.store != nil && at > ceiling {
		_ = c.raise(at) // if the store fails this write, it also fails writes that use this timestamp
	}
	return at
}

// next advances the clock and returns the new timestamp and the current ceiling.
func (c *Clock) next(seen []distrib.Timestamp) (at, ceiling distrib.Timestamp) {
	now := c.wall()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stepBack(now)
	for _, t := range seen {
		_ = c.observe(t, now) // Tick ignores timestamps that are too far ahead
	}
	c.last = max(c.last+1, distrib.TimestampOf(now))
	return c.last, c.ceiling
}

// Observe advances the clock to a timestamp from another node. If the timestamp is more than
// MaxAhead ahead of the wall clock, Observe returns an error and leaves the clock unchanged.
func (c *Clock) Observe(t distrib.Timestamp) error {
	now := c.wall()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stepBack(now)
	return c.observe(t, now)
}

// stepBack resets a clock that a wrong wall clock has left far ahead. The next Tick persists a
// lower ceiling. The caller must hold c.mu.
func (c *Clock) stepBack(now time.Time) {
	if c.last.Millis()-now.UnixMilli() > (MaxAhead + ceilingWindow).Milliseconds() {
		c.last, c.ceiling = distrib.TimestampOf(now), 0
	}
}

func (c *Clock) observe(t distrib.Timestamp, now time.Time) error {
	if ahead := t.Millis() - now.UnixMilli(); ahead > MaxAhead.Milliseconds() {
		return fmt.Errorf("remote timestamp is %d ms ahead of this node's clock, the limit is %d ms; check time synchronization on both nodes",
			ahead, MaxAhead.Milliseconds())
	}
	c.last = max(c.last, t)
	return nil
}

// ExtendCeiling raises the ceiling if the clock has come close to it, so that Tick rarely has to
// wait for an fsync. It writes nothing while the clock is unused. Concurrent calls of Tick proceed
// as long as they stay below the old ceiling.
func (c *Clock) ExtendCeiling() error {
	c.mu.Lock()
	last, ceiling := c.last, c.ceiling
	c.mu.Unlock()
	if c.store == nil || ceiling.Millis()-last.Millis() > ceilingWindow.Milliseconds()/2 {
		return nil
	}
	return c.raise(ceiling + 1)
}

// raise persists a new ceiling, ceilingWindow ahead of the last timestamp, unless the ceiling has
// already reached at.
func (c *Clock) raise(at distrib.Timestamp) error {
	c.raiseMu.Lock()
	defer c.raiseMu.Unlock()
	c.mu.Lock()
	last, ceiling := c.last, c.ceiling
	c.mu.Unlock()
	if ceiling >= at { // another goroutine has raised it
		return nil
	}
	next := last + distrib.Timestamp(ceilingWindow.Milliseconds())*core.Millisecond
	if err := core.SyncTwice(c.store, core.Op{Key: ceilingKey, Value: binary.BigEndian.AppendUint64(nil, uint64(next))}); err != nil {
		return fmt.Errorf("persist clock ceiling: %w", err)
	}
	c.mu.Lock()
	c.ceiling = next
	c.mu.Unlock()
	return nil
}
