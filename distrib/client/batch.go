package client

import (
	"context"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
)

// GetResult is the result for one key of a BatchGet. Exactly one field is set.
type GetResult struct {
	Item *Item
	Err  error
}

// Write is one put of a BatchPut.
type Write struct {
	Key, Value []byte
	Options    PutOptions
}

// PutResult is the result for one Write of a BatchPut. Exactly one field is set.
type PutResult struct {
	Put *Put
	Err error
}

// batchWindow is the number of operations of one batch that are in flight at a time.
const batchWindow = 256

// BatchGet reads several keys concurrently and returns one result per key, in the order of keys.
// Each read behaves like Get and succeeds or fails on its own. The results are not a snapshot.
// Options.Timeout applies to each read, not to the whole batch.
func (c *Client) BatchGet(ctx context.Context, keys [][]byte, o GetOptions) []GetResult {
	results := make([]GetResult, len(keys))
	pipeline(ctx, len(keys),
		func(i int) (op *operation) {
			op, results[i].Item, results[i].Err = c.getOperation(ctx, keys[i], o)
			return op
		},
		func(i int, op *operation, response *api.SessionResponse, err error) {
			results[i].Item, results[i].Err = op.getResult(response, err)
		})
	return results
}

// BatchPut performs several puts concurrently and returns one result per write, in the order of
// writes. The batch is not atomic: each write succeeds or fails on its own. Several writes to the
// same key are performed one after another, in the order of writes. Options.Timeout applies to each
// of the two steps of a write, not to the whole batch.
func (c *Client) BatchPut(ctx context.Context, writes []Write) []PutResult {
	results := make([]PutResult, len(writes))
	for _, round := range splitByKey(writes) {
		for some := range slices.Chunk(round, batchReservations) {
			c.putSome(ctx, writes, some, results)
			// Issue aborted writes once more, as reissueIfAborted does for Put. This must precede
			// the next round, which has later writes of the same keys.
			c.putSome(ctx, writes, slices.DeleteFunc(some, func(i int) bool {
				return writes[i].Options.hasIdentity() || !needsNewIdentity(results[i].Err)
			}), results)
		}
	}
	return results
}

// batchReservations is the number of writes of a batch that have a ticket at the same time.
const batchReservations = 4 * batchWindow

// putSome performs the writes with the given indexes concurrently, and sets their results.
func (c *Client) putSome(ctx context.Context, writes []Write, indexes []int, results []PutResult) {
	list := make([]*write, len(indexes))
	tickets := make([][]byte, len(indexes))
	pipeline(ctx, len(indexes),
		func(i int) *operation {
			w := &writes[indexes[i]]
			r := &results[indexes[i]]
			list[i], r.Err = c.newWrite(putName, w.Key, w.Value, w.Options)
			if r.Err != nil {
				return nil
			}
			tickets[i] = list[i].opts.Ticket
			return c.reserveOperation(list[i])
		},
		func(i int, _ *operation, response *api.SessionResponse, err error) {
			tickets[i], results[indexes[i]].Err = response.GetReserve().GetTicket(), err
		})
	pipeline(ctx, len(indexes),
		func(i int) *operation {
			if results[indexes[i]].Err != nil {
				return nil
			}
			return c.storeOperation(list[i], tickets[i])
		},
		func(i int, op *operation, response *api.SessionResponse, err error) {
			r := &results[indexes[i]]
			r.Put, r.Err = op.putResult(response, err)
		})
}

// splitByKey returns the indexes of writes in rounds. Round n has the nth write of each key.
func splitByKey(writes []Write) (rounds [][]int) {
	seen := make(map[string]int, len(writes))
	for i, w := range writes {
		n := seen[string(w.Key)]
		seen[string(w.Key)] = n + 1
		if n == len(rounds) {
			rounds = append(rounds, nil)
		}
		rounds[n] = append(rounds[n], i)
	}
	return rounds
}

// pipeline runs n operations in the caller's goroutine, with up to batchWindow of them in flight.
// create returns operation i, or nil to skip it. done receives the results in order.
func pipeline(ctx context.Context, n int, create func(i int) *operation, done func(i int, op *operation, response *api.SessionResponse, err error)) {
	type started struct {
		op   *operation
		step retry.Step
	}
	window := make([]started, min(n, batchWindow))
	for i := range n + len(window) {
		if oldest := i - len(window); oldest >= 0 {
			if s := window[oldest%len(window)]; s.op != nil {
				response, err := s.op.finish(ctx, s.step)
				done(oldest, s.op, response, err)
				s.op.free()
			}
		}
		if i < n {
			s := started{op: create(i)}
			if s.op != nil {
				s.op.batched = true
				s.step = s.op.start(ctx)
			}
			window[i%len(window)] = s
		}
	}
}
