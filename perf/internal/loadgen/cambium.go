package loadgen

import (
	"context"
	"errors"
	"math"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
)

// cambiumTarget is a client of a Cambium cluster. Each Put carries the causal context of the
// previous read or write. After a write fails or reports siblings, the next Put reads the key
// first. A linearizable put is unconditional.
type cambiumTarget struct {
	job    Job
	client *client.Client
	level  client.Level
	keys   []keyState
}

// keyState is the state that a key's writer keeps.
type keyState struct {
	context []byte
	stale   bool // read the key before the next put
}

// OpenCambium is the OpenFunc for a Cambium cluster.
func OpenCambium(ctx context.Context, job Job) (Target, error) {
	consistency, err := client.ParseConsistency(job.Consistency)
	if err != nil {
		return nil, err
	}
	c, err := openClient(ctx, job)
	if err != nil {
		return nil, err
	}
	return &cambiumTarget{job: job, client: c, level: client.Level{Consistency: consistency}, keys: make([]keyState, job.Keys)}, nil
}

func openClient(ctx context.Context, job Job) (*client.Client, error) {
	return client.Open(ctx, client.Options{Endpoints: job.Endpoints, Timeout: job.Timeout, Namespace: job.Namespace})
}

func (c *cambiumTarget) levelOf(key []byte) client.Level {
	if every := c.job.LinearizableEvery; every != 0 {
		if index, _ := c.job.indexOf(key); index%every == 0 {
			return client.Level{Consistency: client.Linearizable}
		}
	}
	return c.level
}

// Put implements Target.
func (c *cambiumTarget) Put(ctx context.Context, index int64, key, value []byte) (int, error) {
	if c.levelOf(key).Consistency == client.Linearizable {
		return c.Overwrite(ctx, index, key, value, true)
	}
	k := &c.keys[index]
	if k.stale {
		item, err := c.client.Get(ctx, key, client.GetOptions{Level: c.level})
		if err != nil {
			return 0, opError(err)
		}
		k.context, k.stale = item.Context, false
	}
	return c.put(ctx, k, key, value, k.context)
}

// Overwrite implements Overwriter.
func (c *cambiumTarget) Overwrite(ctx context.Context, index int64, key, value []byte, shared bool) (int, error) {
	if shared {
		return c.put(ctx, &keyState{}, key, value, nil)
	}
	return c.put(ctx, &c.keys[index], key, value, nil)
}

// put writes the key and updates k.
func (c *cambiumTarget) put(ctx context.Context, k *keyState, key, value, causal []byte) (int, error) {
	put, err := c.client.Put(ctx, key, value, client.PutOptions{Level: c.levelOf(key), Context: causal})
	if err != nil {
		k.stale = true
		return 0, opError(err)
	}
	k.context, k.stale = put.Context, put.Siblings > 1
	return put.Siblings, nil
}

// PutPair implements Transactor.
func (c *cambiumTarget) PutPair(ctx context.Context, keys, values [2][]byte) error {
	_, err := c.client.Txn(ctx, []client.TxnItem{{Key: keys[0], Value: values[0]}, {Key: keys[1], Value: values[1]}}, client.TxnOptions{})
	return opError(err)
}

// Update implements Updater.
func (c *cambiumTarget) Update(ctx context.Context, _ int, key []byte, change func(old []byte) []byte) (tries int, err error) {
	_, err = c.client.Update(ctx, key, func(siblings []distrib.Sibling) ([]byte, error) {
		tries++
		var old []byte
		if len(siblings) > 0 {
			old = siblings[0].Value.Data
		}
		return change(old), nil
	}, client.UpdateOptions{Level: c.level, MaxAttempts: math.MaxInt, AllowUncommitted: true})
	return tries, opError(err)
}

// Get implements Target.
func (c *cambiumTarget) Get(ctx context.Context, key []byte, visit func(value []byte)) error {
	item, err := c.client.Get(ctx, key, client.GetOptions{Level: c.levelOf(key)})
	if err != nil {
		return opError(err)
	}
	for _, v := range item.Live() {
		visit(v.Data)
	}
	return nil
}

// Scan implements Scanner. It opens a new client, because a restore may have replaced the cluster.
func (c *cambiumTarget) Scan(ctx context.Context, visit func(key, value []byte)) error {
	scanner, err := openClient(ctx, c.job)
	if err != nil {
		return err
	}
	defer scanner.Close()
	return scanner.Scan(ctx, client.ScanOptions{Level: client.Level{Consistency: client.One}}, func(item *client.Item) error {
		for _, v := range item.Live() {
			visit(item.Key, v.Data)
		}
		return nil
	})
}

// Close implements Target.
func (c *cambiumTarget) Close() error {
	c.client.Close()
	return nil
}

func opError(err error) error {
	var e *client.Error
	if !errors.As(err, &e) {
		return err
	}
	return &OpError{Unknown: e.Outcome == client.Unknown, Reason: strings.ToLower(e.Reason), Err: err}
}
