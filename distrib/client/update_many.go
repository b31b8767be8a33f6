package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
)

// TxnWrite is one write of UpdateMany. It replaces all values of its key.
type TxnWrite struct {
	Key []byte
	// Value is the new value, unless Delete is set. Unlike in TxnItem, nil writes an empty value.
	Value  []byte
	Delete bool
	// TTL, Expires and Type are as in PutOptions. A delete cannot have them.
	TTL     time.Duration
	Expires time.Time
	Type    distrib.Type
}

// UpdateMany performs an atomic read-modify-write cycle on distinct keys. It reads them at one
// moment, and calls change with one Item for each key, in the same order. change returns at most
// one write for each of these keys. UpdateMany applies the writes in a transaction, on the
// condition that none of the keys has changed, not even one that is only read. Otherwise it calls
// change again with the new state. If change returns an error, UpdateMany writes nothing and
// returns that error.
//
// Contention is not an error, so UpdateMany continues until ctx ends. Contending updates take
// turns: after an attempt has lost, the cluster holds the keys for the next one, for up to 1.5 s.
// Other linearizable operations on these keys wait meanwhile, so change should be quick.
//
// The limits and errors are those of Txn. After the outcome Unknown, pass the error's Items, OpID
// and Since to TxnStatus. Each attempt gets its own ID, so o must not have an OpID.
func (c *Client) UpdateMany(ctx context.Context, keys [][]byte, change func([]*Item) ([]TxnWrite, error), o TxnOptions) error {
	reads := make([]TxnItem, len(keys))
	seen := make(map[string]bool, len(keys))
	for i, key := range keys {
		if seen[string(key)] {
			return invalid("update", key, errors.New("the key occurs twice; list each key once"))
		}
		seen[string(key)] = true
		reads[i].Key = key
	}
	if o.OpID != (distrib.OpID{}) {
		return invalidTxn("update", reads, errors.New("the option OpID applies only to Txn; retry with Txn and the Items of the error"))
	}
	o.keepKeys = true
	// firstTurn keeps the update's place in the queue if it times out before a node has given it a
	// turn. The random part breaks ties, because transactions with equal turns abort each other.
	firstTurn := uint64(c.clock.estimate(c.now()).Add(rand.N(time.Millisecond)).UnixNano())
	for items := reads; ; {
		r, err := c.Txn(ctx, items, o)
		o.OpID, o.Since, o.Retried = distrib.OpID{}, 0, false
		// Hedged attempts can abort each other, and the queue can outlast Options.Timeout.
		if e, ok := errors.AsType[*Error](err); ok && ctx.Err() == nil && (needsNewIdentity(e) || e.timedOutInQueue) {
			if e.timedOutInQueue {
				o.turn = cmp.Or(o.turn, firstTurn)
			}
			if e.Outcome == Unknown {
				o.OpID, o.Since, o.Retried = e.OpID, e.Since, true
			}
			continue
		}
		if errors.Is(err, ErrInvalid) { // change has returned an invalid write
			c.giveUpTurn(ctx, reads, o.turn)
		}
		if err != nil {
			return fmt.Errorf("update: %w", err)
		}
		if r.Items[0].Current == nil { // the writes were applied
			return nil
		}
		o.turn = cmp.Or(r.turn, o.turn) // an earlier turn still gives the update its place in the queue
		items, err = nextAttempt(reads, r, change)
		if len(items) == 0 {
			c.giveUpTurn(ctx, reads, r.turn)
			return err
		}
	}
}

// giveUpTurn releases the keys that the cluster holds for a turn, unless turn is 0.
func (c *Client) giveUpTurn(ctx context.Context, reads []TxnItem, turn uint64) {
	if turn != 0 {
		_, _ = c.Txn(ctx, reads, TxnOptions{turn: turn}) // if this fails, the turn ends by itself
	}
}

// nextAttempt calls change with the keys' state in r. It returns the transaction that applies the
// writes if that state still holds, or nil if there are no writes.
func nextAttempt(reads []TxnItem, r *TxnResult, change func([]*Item) ([]TxnWrite, error)) ([]TxnItem, error) {
	items, current := slices.Clone(reads), make([]*Item, len(reads))
	for i := range items {
		current[i] = r.Items[i].Current
		items[i].If = &Expected{Context: current[i].Context}
	}
	writes, err := change(current)
	if err != nil || len(writes) == 0 {
		return nil, err
	}
	for _, w := range writes {
		i := slices.IndexFunc(items, func(item TxnItem) bool { return bytes.Equal(item.Key, w.Key) })
		if i < 0 {
			return nil, invalid("update", w.Key, errors.New("the function writes a key that was not read; add it to the keys"))
		}
		if items[i].writes() {
			return nil, invalid("update", w.Key, errors.New("the function writes the key twice"))
		}
		if !w.Delete {
			w.Value = nonNil(w.Value)
		}
		items[i] = TxnItem{Key: items[i].Key, If: items[i].If, Value: w.Value, Delete: w.Delete, TTL: w.TTL, Expires: w.Expires, Type: w.Type}
	}
	return items, nil
}
