package client

import (
	"context"
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/testhooks"
)

// A split key consists of ordinary keys, and the nodes know nothing about it. KEY holds the layout:
// the number of shards and a random generation. KEY#0, KEY#1 and so on hold the shards, each tagged
// with that generation. A shard is empty if it is absent or has another generation.
// split_format.go has the encodings.
//
// Clients cache the layout, so that a write involves only one shard. Four invariants make a stale
// layout harmless:
//
//  1. Within a generation, the number of shards never shrinks.
//  2. A client that finds a shard empty reads the layout again before it trusts that result. Its
//     write is conditional on the context of the earlier read of the shard.
//  3. A merged read reads the layout again after the shards, and starts over if it has changed.
//  4. A delete marks the layout, then writes a tombstone to every shard, even an absent one, and
//     then removes the layout. A writer that read the layout before the mark therefore loses its
//     compare-and-swap. Any client that finds the mark finishes the delete before it continues.

const (
	// defaultShards is the number of shards of a split key that its first write creates.
	defaultShards = 16
	maxShards     = 1024
	// layoutRefresh is how often a busy client reads the layout, to learn of additional shards.
	layoutRefresh = time.Second
	// maxShardAttempts limits the compare-and-swaps of one write to one shard.
	maxShardAttempts = 100
)

var (
	errStaleLayout = errors.New("the layout has changed")
	errUncommitted = errors.New("the shard may be uncommitted")

	linearizableLevel = Level{Consistency: Linearizable}
	shardSuffix       = regexp.MustCompile(`#[0-9]+$`)
)

func (c *SplitCounter) shardKey(i int) []byte { return fmt.Appendf(nil, "%s#%d", c.key, i) }

// readLayout reads the layout. The result is zero if the key is absent.
func (c *SplitCounter) readLayout(ctx context.Context) (layout, error) {
	if c.client.namespace.Load().IsOrdered() {
		return layout{}, invalid("key", c.key, errors.New("an ordered namespace would keep all shards on the same replicas: use another namespace"))
	}
	if err := c.client.namespace.Load().CheckKey(c.key); err != nil {
		return layout{}, invalid("key", c.key, err)
	}
	if err := c.client.namespace.Load().CheckKey(c.shardKey(maxShards - 1)); err != nil {
		return layout{}, invalid("key", c.key, fmt.Errorf("too long with the suffix #%d of a shard: %w", maxShards-1, err))
	}
	if shardSuffix.Match(c.key) {
		return layout{}, invalid("key", c.key, errors.New("a name that ends in # and a number is reserved for a shard; use another name"))
	}
	item, err := c.client.Get(ctx, c.key, GetOptions{Level: linearizableLevel})
	if err != nil {
		return layout{}, err
	}
	return decodeLayout(item)
}

// load reads the layout into the cache, after it has finished any delete that is in progress. The
// result is zero if the key is absent.
func (c *SplitCounter) load(ctx context.Context) (layout, error) {
	for {
		l, err := c.readLayout(ctx)
		c.refreshAt.Store(int64(c.client.now() + layoutRefresh))
		switch {
		case err == nil && l.exists() && !l.deleting:
			c.cached.Store(&l)
		case err == nil, errors.Is(err, ErrWrongType):
			c.cached.Store(nil)
		}
		if !l.deleting {
			return l, err
		}
		if err := c.finishDelete(ctx, l); err != nil {
			return layout{}, withOutcome(fmt.Errorf("finish an earlier delete: %w", err), Failed)
		}
	}
}

// verify returns errStaleLayout unless l is the current layout.
func (c *SplitCounter) verify(ctx context.Context, l layout) error {
	current, err := c.load(ctx)
	if err == nil && current != l {
		return errStaleLayout
	}
	return err
}

// withLayout calls do with the cached layout, and again with a newer one for as long as do returns
// errStaleLayout. If the key is absent, withLayout creates it or returns ErrNotFound.
func (c *SplitCounter) withLayout(ctx context.Context, create bool, do func(layout) error) error {
	c.refresh(ctx)
	for {
		var l layout
		var err error
		if cached := c.cached.Load(); cached != nil {
			l = *cached
		} else if l, err = c.load(ctx); err != nil {
			return err
		}
		switch {
		case l.exists():
			if err := do(l); !errors.Is(err, errStaleLayout) {
				return err
			}
		case !create:
			return ErrNotFound
		default:
			if err := c.writeLayout(ctx, l, defaultShards); err != nil {
				return withOutcome(err, Failed)
			}
		}
	}
}

// refresh reloads the cached layout if that is due. Only one of the concurrent callers waits for
// it. A failure is ignored, so that writes continue while the layout is unavailable.
func (c *SplitCounter) refresh(ctx context.Context) {
	due, now := c.refreshAt.Load(), c.client.now()
	if c.cached.Load() == nil || int64(now) < due || !c.refreshAt.CompareAndSwap(due, int64(now+layoutRefresh)) {
		return
	}
	wait := layoutRefresh
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	_, _ = c.load(ctx)
}

// writeLayout tries to replace old, which may be zero, with a layout that has more shards. It
// returns nil if another client has changed the layout first.
func (c *SplitCounter) writeLayout(ctx context.Context, old layout, shards int) error {
	items, err := c.readShards(ctx, old.shards, shards)
	if err != nil {
		return err
	}
	for _, item := range items {
		if _, _, err := decodeShard(item); err != nil {
			return err
		}
	}
	next, expected := old, Expected{Value: old.encode()}
	if !old.exists() {
		next, expected = newLayout(), Expected{Absent: true}
	}
	next.shards = shards
	_, err = c.client.CompareAndSwap(ctx, c.key, expected, next.encode(), SwapOptions{})
	return err
}

// readShards reads the shards from first up to but excluding end.
func (c *SplitCounter) readShards(ctx context.Context, first, end int) (items []*Item, err error) {
	var keys [][]byte
	for i := first; i < end; i++ {
		keys = append(keys, c.shardKey(i))
	}
	for _, r := range c.client.BatchGet(ctx, keys, GetOptions{Level: linearizableLevel}) {
		if r.Err != nil {
			return nil, r.Err
		}
		items = append(items, r.Item)
	}
	return items, nil
}

// sumShards returns the sum of the shards that are not empty.
func (c *SplitCounter) sumShards(ctx context.Context, l layout) (*big.Int, error) {
	items, err := c.readShards(ctx, 0, l.shards)
	if err != nil {
		return nil, err
	}
	if err := c.verify(ctx, l); err != nil {
		return nil, err
	}
	total := new(big.Int)
	for _, item := range items {
		generation, payload, err := decodeShard(item)
		if err != nil {
			return nil, err
		}
		if generation != l.generation {
			continue
		}
		sum, err := decodeSum(item.Key, payload)
		if err != nil {
			return nil, err
		}
		total.Add(total, sum)
	}
	return total, nil
}

// payload returns the payload of a shard that has just been read, or nil if the shard is empty. It
// returns errUncommitted if the caller must read the committed value instead.
func (c *SplitCounter) payload(ctx context.Context, l layout, item *Item) ([]byte, error) {
	generation, payload, err := decodeShard(item)
	switch {
	case err != nil:
		return nil, err
	case item.uncommitted && (generation != l.generation || isRetryID(item.Siblings[0].Op)):
		// An uncommitted item has no context for invariant 2. A write can refer to it only by its
		// operation ID, and several retries may propose different values under one ID.
		return nil, errUncommitted
	case generation != l.generation:
		return nil, c.verify(ctx, l)
	}
	return payload, nil
}

// addToShard atomically adds delta to a shard. The error has the outcome Unknown only if it comes
// from that write.
func (c *SplitCounter) addToShard(ctx context.Context, l layout, shard int, delta int64) error {
	o := UpdateOptions{Level: linearizableLevel, MaxAttempts: maxShardAttempts, AllowUncommitted: true}
	_, err := c.client.updateLinearizable(ctx, c.shardKey(shard), func(item *Item) ([]byte, error) {
		return c.nextValue(ctx, l, item, delta)
	}, o)
	return err
}

// nextValue returns the value to store in order to add delta to the shard in item.
func (c *SplitCounter) nextValue(ctx context.Context, l layout, item *Item, delta int64) ([]byte, error) {
	payload, err := c.payload(ctx, l, item)
	if err != nil {
		return nil, err
	}
	sum, err := decodeSum(item.Key, payload)
	if err != nil {
		return nil, err
	}
	if hook := testhooks.From(ctx).BeforeShardWrite; hook != nil {
		hook()
	}
	sum.Add(sum, big.NewInt(delta))
	return encodeShard(l.generation, sum.Append(nil, 10)), nil
}

// remove deletes the layout and all shards.
func (c *SplitCounter) remove(ctx context.Context) error {
	for {
		l, err := c.load(ctx)
		if err != nil || !l.exists() {
			return err
		}
		marked := l
		marked.deleting = true
		swap, err := c.client.CompareAndSwap(ctx, c.key, Expected{Value: l.encode()}, marked.encode(), SwapOptions{})
		if err != nil {
			return err
		}
		if swap.Swapped {
			c.cached.Store(nil)
			return withOutcome(c.finishDelete(ctx, marked), Unknown)
		}
	}
}

// finishDelete deletes the shards of a marked layout, and then the layout. Several clients may do
// so at the same time.
func (c *SplitCounter) finishDelete(ctx context.Context, marked layout) error {
	items, err := c.readShards(ctx, 0, marked.shards)
	if err != nil {
		return err
	}
	// If another client has finished first, the items may belong to a new generation.
	if current, err := c.readLayout(ctx); err != nil || current != marked {
		return err
	}
	var deletes errgroup.Group
	deletes.SetLimit(batchWindow)
	for _, item := range items {
		deletes.Go(func() error { return c.deleteShard(ctx, marked, item) })
	}
	if err := deletes.Wait(); err != nil {
		return err
	}
	_, err = c.client.DeleteIf(ctx, c.key, Expected{Value: marked.encode()}, SwapOptions{})
	return err
}

// deleteShard deletes a shard that was read while the layout was marked. It leaves a value of the
// wrong type alone.
func (c *SplitCounter) deleteShard(ctx context.Context, marked layout, item *Item) error {
	if _, _, err := decodeShard(item); err != nil {
		return nil
	}
	for attempt := uint32(1); ; attempt++ {
		swap, err := c.client.DeleteIf(ctx, item.Key, Expected{Context: item.Context}, SwapOptions{attempt: attempt})
		if err != nil || swap.Swapped {
			return err
		}
		// Another client has written the shard since the mark. That write has invalidated the
		// contexts of the old writers, so only a value of the marked generation needs a retry.
		item = swap.Current
		if generation, _, _ := decodeShard(item); generation != marked.generation {
			return nil
		}
	}
}

// describe names the operation and the split key in err, which may be nil.
func (c *SplitCounter) describe(op string, err error) error {
	if err == nil {
		return nil
	}
	prefix := fmt.Sprintf("counter %s %.64q", op, c.key)
	if errors.Is(err, ErrNotFound) {
		return fmt.Errorf("%s: %w", prefix, err)
	}
	e := toError(err)
	e.Op, e.Message = "counter "+op, prefix+": "+strings.TrimPrefix(e.Message, fmt.Sprintf("key %q: ", c.key))
	if !e.Is(ErrOverloaded) { // the other suggestions, such as a weaker level, are for ordinary keys
		e.Suggestion = ""
	}
	return e
}

// toError returns a copy of the *Error that err wraps, with the message of err. If err wraps none,
// every compare-and-swap of an update has failed its condition, and the result is a mismatch.
func toError(err error) *Error {
	e := Error{Outcome: Failed, Reason: api.ReasonMismatch}
	if wrapped, ok := errors.AsType[*Error](err); ok {
		e = *wrapped
	}
	e.Message = err.Error()
	return &e
}

// withOutcome turns the error of one request, which may be nil, into that of an operation with the
// given outcome.
func withOutcome(err error, o Outcome) error {
	if err == nil {
		return nil
	}
	e := toError(err)
	if e.Outcome != o {
		e.Outcome, e.OpID = o, distrib.OpID{}
		e.Message += "; overall outcome " + o.String()
	}
	return e
}
