package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/big"
	"math/rand/v2"
	"strconv"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/testhooks"
)

// SplitCounter is a counter that is spread over the keys KEY#0, KEY#1 and so on, its shards. An
// increment writes one shard, and a read adds up all of them. KEY itself stores the number of
// shards. Do not put or delete any of these keys directly.
//
// A method may send several requests. All are linearizable, and Options.Timeout applies to each. A
// SplitCounter is safe for concurrent use. Keep it for as long as the counter is in use, because it
// caches the number of shards. docs/cluster/split-keys.md has the guarantees.
type SplitCounter struct{ split *splitKey }

// SplitCounter returns the counter with the given key. The key must be at least 5 bytes shorter
// than the longest key, and must not end in # and a number. SplitCounter sends no request, and the
// counter need not exist.
func (c *Client) SplitCounter(key []byte) *SplitCounter {
	return &SplitCounter{&splitKey{client: c, key: bytes.Clone(key)}}
}

// Create creates the counter with 1 to 1024 shards, or adds shards if it has fewer. It never
// removes a shard or changes the value, and it returns the resulting number of shards. Other
// clients may use the counter meanwhile. Create can be repeated after any error.
func (c *SplitCounter) Create(ctx context.Context, shards int) (int, error) {
	shards, err := c.split.create(ctx, shards)
	return shards, c.split.describe("create", err)
}

// shardsPerAdd is the number of shards that Add tries.
const shardsPerAdd = 3

// Add adds delta, which may be negative, to a random shard. It creates the counter with 16 shards
// if it does not exist. If a shard is unavailable and has certainly not applied the increment, Add
// tries up to two others.
//
// If the error has the outcome Unknown, the increment may have been applied. Pass the error to
// Retry instead of calling Add again.
func (c *SplitCounter) Add(ctx context.Context, delta int64) error {
	err := c.split.withLayout(ctx, true, func(l layout) (err error) {
		first := rand.IntN(l.shards)
		if pick := testhooks.From(ctx).PickShard; pick != nil {
			first = pick(l.shards)
		}
		for i := range min(shardsPerAdd, l.shards) {
			err = c.split.update(ctx, l, (first+i)%l.shards, addToSum(delta))
			if !mayTryAnotherShard(err) || ctx.Err() != nil {
				break
			}
		}
		return err
	})
	return c.split.describe("add", err)
}

func mayTryAnotherShard(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Outcome == Failed && (e.Is(ErrUnavailable) || e.Is(ErrOverloaded) || e.Is(ErrTimeout))
}

func addToSum(delta int64) func(key, payload []byte) ([]byte, error) {
	return func(key, payload []byte) ([]byte, error) {
		sum, err := decodeSum(key, payload)
		if err != nil {
			return nil, err
		}
		return sum.Add(sum, big.NewInt(delta)).Append(nil, 10), nil
	}
}

// Retry completes an Add of delta that has ended with the outcome Unknown. If it returns nil, the
// increment has been applied exactly once. unknown is the error of that Add or of a Retry of it,
// and only its Key, OpID and Since are used. Retry may be called any number of times, even
// concurrently or from other processes. It cannot check that delta is the same as in that Add.
//
// If unknown does not name an operation on a shard of this counter, the error has the outcome
// Failed. Any other error has the outcome Unknown. Further retries do not help after these errors:
//
//   - ErrHistoryExpired, which can occur once the increment is over 10 s old.
//   - ErrInvalid, which means that the counter has been deleted, or that a key has the wrong type.
func (c *SplitCounter) Retry(ctx context.Context, delta int64, unknown *Error) error {
	if unknown == nil || unknown.OpID == (distrib.OpID{}) || c.shardOf(unknown.Key) < 0 {
		err := errors.New("the error does not name an operation on a shard of this counter; after the outcome FAILED, call Add again")
		return c.split.describe("retry", invalid("key", c.split.key, err))
	}
	r := &counterRetry{split: c.split, shard: c.shardOf(unknown.Key), id: unknown.OpID, since: unknown.Since}
	err := r.run(ctx, delta)
	if err == nil {
		return nil
	}
	e := toError(withOutcome(err, Unknown))
	e.Key, e.OpID, e.Since = c.split.shardKey(r.shard), r.id, r.since
	return c.split.describe("retry", e)
}

// shardOf returns the number of the shard with the given key, or -1 if there can be none.
func (c *SplitCounter) shardOf(key []byte) int {
	i, err := strconv.Atoi(string(key[bytes.LastIndexByte(key, '#')+1:]))
	if err != nil || i < 0 || i >= maxShards || !bytes.Equal(key, c.split.shardKey(i)) {
		return -1
	}
	return i
}

// counterRetry is one call of Retry.
//
// A compare-and-swap that is marked as a retry and does not match aborts its operation ID, so an
// increment may need several IDs. Each is derived from the previous one, and is used only after the
// shard has aborted that one. All retries of an increment therefore follow the same chain of IDs on
// the same shard, and the shard applies at most one of them.
type counterRetry struct {
	split *splitKey
	shard int
	id    distrib.OpID // the shard has aborted all earlier IDs of the chain
	since distrib.Timestamp
}

func (r *counterRetry) run(ctx context.Context, delta int64) error {
	s, key := r.split, r.split.shardKey(r.shard)
	switch status, err := s.client.OpStatus(ctx, key, r.id, r.since); {
	case err != nil, status == Committed:
		return err
	case status != Aborted:
		return &Error{Outcome: Unknown, Reason: api.ReasonHistoryExpired, Message: fmt.Sprintf("shard %q: %s", key, ErrHistoryExpired)}
	}
	r.id = nextRetryID(r.id)
	err := s.withLayout(ctx, false, func(l layout) error {
		if r.shard < l.shards {
			return r.add(ctx, l, delta)
		}
		return cmp.Or(s.verify(ctx, l), ErrNotFound)
	})
	if errors.Is(err, ErrNotFound) {
		return invalid("key", key, errors.New("the counter has no such shard; it may have been deleted since the first attempt"))
	}
	return err
}

// add applies the increment under r.id or a later ID of the chain, unless another retry has.
func (r *counterRetry) add(ctx context.Context, l layout, delta int64) error {
	s := r.split
	item, err := s.client.Get(ctx, s.shardKey(r.shard), GetOptions{Level: linearizableLevel})
	if err != nil {
		return err
	}
	for attempt := uint32(1); attempt <= maxShardAttempts; attempt++ {
		value, err := s.nextValue(ctx, l, item, addToSum(delta))
		if err != nil {
			return err
		}
		o := SwapOptions{OpID: r.id, Retried: true, Since: r.since, attempt: attempt, digest: fmt.Appendf(nil, "add %d", delta)}
		switch swap, err := s.client.CompareAndSwap(ctx, item.Key, item.expectUnchanged(), value, o); {
		case errors.Is(err, ErrAborted):
		case err != nil, swap.Swapped:
			return err
		default:
			item = swap.Current
		}
		r.id = nextRetryID(r.id)
	}
	return fmt.Errorf("shard %q: %w after %d attempts", item.Key, ErrMismatch, maxShardAttempts)
}

// nextRetryID returns the ID that follows id in a chain of retries. It has the UUID version 5, so
// that a register does not take it for part of a core.Sequence.
func nextRetryID(id distrib.OpID) distrib.OpID {
	sum := sha256.Sum256(id[:])
	sum[6] = sum[6]&0x0f | 0x50
	return distrib.OpID(sum[:])
}

func isRetryID(id distrib.OpID) bool { return id[6]>>4 == 5 }

// Value returns the sum of all shards. It includes every increment that was acknowledged before the
// call. It is not a snapshot, so it may include any subset of the concurrent increments.
//
// Value fails if a shard is unavailable. The error wraps ErrNotFound if the counter does not exist.
// It matches ErrTooLarge if the sum does not fit in an int64. The counter never wraps around, so a
// later Add can bring it back into that range.
func (c *SplitCounter) Value(ctx context.Context) (int64, error) {
	var total big.Int
	err := c.split.readAll(ctx, func(key, payload []byte) error {
		sum, err := decodeSum(key, payload)
		if err == nil {
			total.Add(&total, sum)
		}
		return err
	})
	if err == nil && !total.IsInt64() {
		err = &Error{Key: bytes.Clone(c.split.key), Outcome: Failed, Reason: api.ReasonTooLarge,
			Message: fmt.Sprintf("the value %s does not fit in a signed 64-bit integer; add a number of the opposite sign", &total)}
	}
	if err != nil {
		return 0, c.split.describe("get", err)
	}
	return total.Int64(), nil
}

// Delete atomically deletes the counter with all of its shards, if it exists. A later Add starts a
// new counter at 0. If the error has the outcome Unknown, the delete may have begun. Call Delete
// again, or the next client that reads KEY finishes it.
func (c *SplitCounter) Delete(ctx context.Context) error {
	return c.split.describe("delete", c.split.remove(ctx))
}
