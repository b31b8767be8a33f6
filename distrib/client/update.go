package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// UpdateOptions of an update.
type UpdateOptions struct {
	Level       Level         // of the reads and the writes
	TTL         time.Duration // of what is written
	MaxAttempts int           // how often it is read and written at most. Default 10
}

// Update reads a key, has change make a value of its siblings, and puts that with their context. Where the put met
// another writer, so that there are several siblings again, it begins anew, with siblings that hold its own last
// value.
//
// Where o.Level is Linearizable, or the namespace promotes always, the put is a compare-and-swap: what change has seen is what is replaced, and nothing comes between. It
// begins anew where another writer did. So that many can update one key, change may be called with what others are about to write; if that does
// not succeed, neither does the put, and change is called again. Of an error of change it is made sure that it is about what is there.
//
// Else it is eventual and not atomic: two updates at once may both be seen before they are merged, so change must make
// a value that stands for all siblings, its own earlier ones included, as a union does and a counter does not. The
// siblings are as of now: what has expired is deleted. An error of change ends the update, and is returned.
//
// The error is an ErrSiblings where the last of Tries still met another writer: then the value is stored, beside others. Linearizable it is
// an ErrMismatch, and no value was stored.
func (c *Client) Update(ctx context.Context, key []byte, change func(siblings []distrib.Sibling) ([]byte, error), o UpdateOptions) (*Put, error) {
	if o.MaxAttempts <= 0 {
		o.MaxAttempts = 10
	}
	if err := o.Level.check(); err != nil {
		return nil, invalid("update", key, err)
	}
	if c.IsLinearizable(o.Level) {
		o.Level = Level{Consistency: Linearizable}
		return c.updateLinearizable(ctx, key, change, o)
	}
	for try := 1; ; try++ {
		item, err := c.Get(ctx, key, GetOptions{Level: o.Level})
		if err != nil {
			return nil, fmt.Errorf("update: %w", err)
		}
		value, err := change(item.CurrentSiblings())
		if err != nil {
			return nil, err
		}
		put, err := c.Put(ctx, key, value, PutOptions{Level: o.Level, Context: item.Context, TTL: o.TTL})
		if err != nil {
			return nil, fmt.Errorf("update: %w", err)
		}
		if put.Siblings <= 1 {
			return put, nil
		}
		if try >= o.MaxAttempts {
			return put, fmt.Errorf("update %q: %w: %d of them after %d tries", key, ErrSiblings, put.Siblings, try)
		}
		if err := rest(ctx, try); err != nil {
			return put, fmt.Errorf("update %q: %w: %d of them: %w", key, ErrSiblings, put.Siblings, err)
		}
	}
}

// rest waits after a try that met another writer: two that met would go on meeting.
func rest(ctx context.Context, try int) error {
	select {
	case <-time.After(rand.N(time.Duration(try) * 2 * time.Millisecond)):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *Client) updateLinearizable(ctx context.Context, key []byte, change func(siblings []distrib.Sibling) ([]byte, error), o UpdateOptions) (*Put, error) {
	item, err := c.Get(ctx, key, GetOptions{Level: o.Level, uncommitted: true})
	for try := 1; ; try++ {
		if err != nil {
			return nil, fmt.Errorf("update: %w", err)
		}
		value, changeErr := change(item.CurrentSiblings())
		if changeErr != nil {
			if !item.uncommitted {
				return nil, changeErr
			}
			item, err = c.Get(ctx, key, GetOptions{Level: o.Level}) // is it so?
			continue
		}
		s, err := c.CompareAndSwap(ctx, key, item.expected(), value, SwapOptions{TTL: o.TTL, uncommitted: true})
		switch {
		case err != nil:
			return nil, fmt.Errorf("update: %w", err)
		case s.Swapped:
			return s.updated(item, c.namespace), nil
		case try >= o.MaxAttempts:
			return nil, fmt.Errorf("update %q: %w after %d tries", key, s.Mismatch, try)
		}
		item = s.Current
	}
}

// expected is that i is what is there.
func (i *Item) expected() Expected {
	switch {
	case !i.uncommitted:
		return Expected{Context: i.Context}
	case len(i.Siblings) == 0:
		return Expected{Absent: true}
	}
	return Expected{WrittenBy: i.Siblings[0].Op}
}

// updated is the put of an update that has replaced item.
func (s *Swap) updated(item *Item, in *core.Namespace) *Put {
	put := &Put{Context: item.Context, Siblings: len(s.Current.Live()), OpID: s.OpID, Linearizable: true, UnmergedWrites: s.Current.UnmergedWrites}
	switch now := s.Current.Siblings; {
	case len(now) == 1 && now[0].Op == s.OpID:
		put.Context = s.Current.Context
	case item.uncommitted: // an earlier try has done it, and others have written since: who has seen nothing of that does not replace it
		put.Context = core.AppendContext(nil, in.Stored(item.Key), vclock.ContextFromClock(vclock.Clock{}.With(vclock.Dot{Counter: 1})))
	}
	return put
}
