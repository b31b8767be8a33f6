package client

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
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

// splitKey manages the layout and the shards of a SplitCounter.
type splitKey struct {
	client *Client
	key    []byte

	cached    atomic.Pointer[layout] // nil if the key was not found, or has not been read
	refreshAt atomic.Int64           // on the scale of Client.now
}

func (s *splitKey) shardKey(i int) []byte { return fmt.Appendf(nil, "%s#%d", s.key, i) }

// readLayout reads the layout. The result is zero if the key is absent.
func (s *splitKey) readLayout(ctx context.Context) (layout, error) {
	if s.client.namespace.Load().IsOrdered() {
		return layout{}, invalid("key", s.key, errors.New("an ordered namespace would keep all shards on the same replicas: use another namespace"))
	}
	if err := s.client.namespace.Load().CheckKey(s.key); err != nil {
		return layout{}, invalid("key", s.key, err)
	}
	if err := s.client.namespace.Load().CheckKey(s.shardKey(maxShards - 1)); err != nil {
		return layout{}, invalid("key", s.key, fmt.Errorf("too long with the suffix #%d of a shard: %w", maxShards-1, err))
	}
	if shardSuffix.Match(s.key) {
		return layout{}, invalid("key", s.key, errors.New("a name that ends in # and a number is reserved for a shard; use another name"))
	}
	item, err := s.client.Get(ctx, s.key, GetOptions{Level: linearizableLevel})
	if err != nil {
		return layout{}, err
	}
	return decodeLayout(item)
}

// load reads the layout into the cache, after it has finished any delete that is in progress. The
// result is zero if the key is absent.
func (s *splitKey) load(ctx context.Context) (layout, error) {
	for {
		l, err := s.readLayout(ctx)
		s.refreshAt.Store(int64(s.client.now() + layoutRefresh))
		switch {
		case err == nil && l.exists() && !l.deleting:
			s.cached.Store(&l)
		case err == nil, errors.Is(err, ErrWrongType):
			s.cached.Store(nil)
		}
		if !l.deleting {
			return l, err
		}
		if err := s.finishDelete(ctx, l); err != nil {
			return layout{}, withOutcome(fmt.Errorf("finish an earlier delete: %w", err), Failed)
		}
	}
}

// verify returns errStaleLayout unless l is the current layout.
func (s *splitKey) verify(ctx context.Context, l layout) error {
	current, err := s.load(ctx)
	if err == nil && current != l {
		return errStaleLayout
	}
	return err
}

// withLayout calls do with the cached layout, and again with a newer one for as long as do returns
// errStaleLayout. If the key is absent, withLayout creates it or returns ErrNotFound.
func (s *splitKey) withLayout(ctx context.Context, create bool, do func(layout) error) error {
	s.refresh(ctx)
	for {
		var l layout
		var err error
		if cached := s.cached.Load(); cached != nil {
			l = *cached
		} else if l, err = s.load(ctx); err != nil {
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
			if err := s.writeLayout(ctx, l, defaultShards); err != nil {
				return withOutcome(err, Failed)
			}
		}
	}
}

// refresh reloads the cached layout if that is due. Only one of the concurrent callers waits for
// it. A failure is ignored, so that writes continue while the layout is unavailable.
func (s *splitKey) refresh(ctx context.Context) {
	due, now := s.refreshAt.Load(), s.client.now()
	if s.cached.Load() == nil || int64(now) < due || !s.refreshAt.CompareAndSwap(due, int64(now+layoutRefresh)) {
		return
	}
	wait := layoutRefresh
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	_, _ = s.load(ctx)
}

// create makes sure that the key exists with at least that many shards, and returns their number.
func (s *splitKey) create(ctx context.Context, shards int) (int, error) {
	if shards < 1 || shards > maxShards {
		return 0, invalid("key", s.key, fmt.Errorf("%d shards, want 1 to %d", shards, maxShards))
	}
	for {
		l, err := s.load(ctx)
		if err != nil || l.shards >= shards {
			return l.shards, err
		}
		if err := s.writeLayout(ctx, l, shards); err != nil {
			return 0, err
		}
	}
}

// writeLayout tries to replace old, which may be zero, with a layout that has more shards. It
// returns nil if another client has changed the layout first.
func (s *splitKey) writeLayout(ctx context.Context, old layout, shards int) error {
	items, err := s.readShards(ctx, old.shards, shards)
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
	_, err = s.client.CompareAndSwap(ctx, s.key, expected, next.encode(), SwapOptions{})
	return err
}

// readShards reads the shards from first up to but excluding end.
func (s *splitKey) readShards(ctx context.Context, first, end int) (items []*Item, err error) {
	var keys [][]byte
	for i := first; i < end; i++ {
		keys = append(keys, s.shardKey(i))
	}
	for _, r := range s.client.BatchGet(ctx, keys, GetOptions{Level: linearizableLevel}) {
		if r.Err != nil {
			return nil, r.Err
		}
		items = append(items, r.Item)
	}
	return items, nil
}

// readAll calls merge with the key and the payload of every shard that is not empty.
func (s *splitKey) readAll(ctx context.Context, merge func(key, payload []byte) error) error {
	return s.withLayout(ctx, false, func(l layout) error {
		items, err := s.readShards(ctx, 0, l.shards)
		if err != nil {
			return err
		}
		if err := s.verify(ctx, l); err != nil {
			return err
		}
		for _, item := range items {
			generation, payload, err := decodeShard(item)
			if err == nil && generation == l.generation {
				err = merge(item.Key, payload)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// payload returns the payload of a shard that has just been read, or nil if the shard is empty. It
// returns errUncommitted if the caller must read the committed value instead.
func (s *splitKey) payload(ctx context.Context, l layout, item *Item) ([]byte, error) {
	generation, payload, err := decodeShard(item)
	switch {
	case err != nil:
		return nil, err
	case item.uncommitted && (generation != l.generation || isRetryID(item.Siblings[0].Op)):
		// An uncommitted item has no context for invariant 2. A write can refer to it only by its
		// operation ID, and several retries may propose different values under one ID.
		return nil, errUncommitted
	case generation != l.generation:
		return nil, s.verify(ctx, l)
	}
	return payload, nil
}

// update atomically replaces the payload of a shard with the result of change. The error has the
// outcome Unknown only if it comes from that write.
func (s *splitKey) update(ctx context.Context, l layout, shard int, change func(key, payload []byte) ([]byte, error)) error {
	o := UpdateOptions{Level: linearizableLevel, MaxAttempts: maxShardAttempts, AllowUncommitted: true}
	_, err := s.client.updateLinearizable(ctx, s.shardKey(shard), func(item *Item) ([]byte, error) {
		return s.nextValue(ctx, l, item, change)
	}, o)
	return err
}

// nextValue applies change to the payload of item, and returns the value to store.
func (s *splitKey) nextValue(ctx context.Context, l layout, item *Item, change func(key, payload []byte) ([]byte, error)) ([]byte, error) {
	payload, err := s.payload(ctx, l, item)
	if err == nil {
		payload, err = change(item.Key, payload)
	}
	if hook := testhooks.From(ctx).BeforeShardWrite; hook != nil && err == nil {
		hook()
	}
	return encodeShard(l.generation, payload), err
}

// remove deletes the layout and all shards.
func (s *splitKey) remove(ctx context.Context) error {
	for {
		l, err := s.load(ctx)
		if err != nil || !l.exists() {
			return err
		}
		marked := l
		marked.deleting = true
		swap, err := s.client.CompareAndSwap(ctx, s.key, Expected{Value: l.encode()}, marked.encode(), SwapOptions{})
		if err != nil {
			return err
		}
		if swap.Swapped {
			s.cached.Store(nil)
			return withOutcome(s.finishDelete(ctx, marked), Unknown)
		}
	}
}

// finishDelete deletes the shards of a marked layout, and then the layout. Several clients may do
// so at the same time.
func (s *splitKey) finishDelete(ctx context.Context, marked layout) error {
	items, err := s.readShards(ctx, 0, marked.shards)
	if err != nil {
		return err
	}
	// If another client has finished first, the items may belong to a new generation.
	if current, err := s.readLayout(ctx); err != nil || current != marked {
		return err
	}
	var deletes errgroup.Group
	deletes.SetLimit(batchWindow)
	for _, item := range items {
		deletes.Go(func() error { return s.deleteShard(ctx, marked, item) })
	}
	if err := deletes.Wait(); err != nil {
		return err
	}
	_, err = s.client.DeleteIf(ctx, s.key, Expected{Value: marked.encode()}, SwapOptions{})
	return err
}

// deleteShard deletes a shard that was read while the layout was marked. It leaves a value of the
// wrong type alone.
func (s *splitKey) deleteShard(ctx context.Context, marked layout, item *Item) error {
	if _, _, err := decodeShard(item); err != nil {
		return nil
	}
	for attempt := uint32(1); ; attempt++ {
		swap, err := s.client.DeleteIf(ctx, item.Key, Expected{Context: item.Context}, SwapOptions{attempt: attempt})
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
func (s *splitKey) describe(op string, err error) error {
	if err == nil {
		return nil
	}
	prefix := fmt.Sprintf("counter %s %.64q", op, s.key)
	if errors.Is(err, ErrNotFound) {
		return fmt.Errorf("%s: %w", prefix, err)
	}
	e := toError(err)
	e.Op, e.Message = "counter "+op, prefix+": "+strings.TrimPrefix(e.Message, fmt.Sprintf("key %q: ", s.key))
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
