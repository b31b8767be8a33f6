package runbook

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/chaos"
)

// load is the checked workload of package chaos: QUORUM reads and writes, linearizable operations
// and locks with a TTL. It also writes a journal. Its checks assume three replicas, and excuse no
// lost write.
type load struct {
	*chaos.Workload
	c       *cluster
	journal *journal
}

// startLoad starts the clients and waits until they have made progress.
func (c *cluster) startLoad() *load {
	c.t.Helper()
	w, err := chaos.StartWorkload(c.t.Context(), chaos.Options{
		Dir: c.dir, Seed: 1, Clients: 2, Linear: 3, Keys: 300, ThinkTime: 20 * time.Millisecond,
		WaitTimeout: waitTimeout, Logf: c.t.Logf,
	}, c.external())
	require.NoError(c.t, err)
	c.t.Cleanup(w.Close)
	l := &load{w, c, c.startJournal()}
	l.waitProgress()
	return l
}

// Close stops the clients without checking their history.
func (l *load) Close() {
	l.journal.stop()
	l.Workload.Close()
}

// waitProgress waits until the cluster has acknowledged more writes and granted more locks.
func (l *load) waitProgress() {
	l.c.t.Helper()
	require.NoError(l.c.t, l.WaitForProgress(l.c.t.Context(), 50, 5))
}

// verify stops the clients, checks their history and compares the replicas. All members must be
// running, and no other node.
func (l *load) verify() {
	t := l.c.t
	t.Helper()
	l.waitProgress()
	l.journal.stop()
	report, err := l.Verify(t.Context(), l.c.external())
	require.NoError(t, err)
	t.Logf("\n%s", report.Summary())
	require.Empty(t, report.Violations)
	require.Empty(t, report.Divergent)
	l.journal.verify(l.c, l.journal.acknowledged())
}

// dataset is a set of keys that are written once, and of locks that are never released. It
// complements the load, whose reads and writes would soon repair a replica that has lost data.
type dataset struct{ keys, locks int }

func (dataset) key(i int) []byte  { return fmt.Appendf(nil, "data%d", i) }
func (dataset) lock(i int) []byte { return fmt.Appendf(nil, "held%d", i) }

// value returns the value of the i-th key.
func (d dataset) value(i int) []byte { return valueOf(d.key(i)) }

// valueOf returns 500 incompressible bytes that depend only on key.
func valueOf(key []byte) []byte {
	value := make([]byte, 500)
	_, _ = rand.NewChaCha8(sha256.Sum256(key)).Read(value) // never fails
	return value
}

// checkValue returns an error unless a QUORUM read of key returns valueOf(key).
func checkValue(ctx context.Context, kv *client.Client, key []byte) error {
	item, err := kv.Get(ctx, key, client.GetOptions{})
	if err != nil {
		return err
	}
	if value, err := item.Value(); err != nil || !bytes.Equal(value, valueOf(key)) {
		return fmt.Errorf("the acknowledged write of %s is lost: read %d bytes, error %v", key, len(value), err)
	}
	return nil
}

// writeDataset writes that many keys at ALL and acquires 30 locks.
func (c *cluster) writeDataset(keys int) dataset {
	c.t.Helper()
	d, kv := dataset{keys: keys, locks: 30}, c.client("")
	c.forEach(d.locks, func(ctx context.Context, i int) error {
		swap, err := kv.CompareAndSwap(ctx, d.lock(i), client.Expected{Absent: true}, []byte("holder"), client.SwapOptions{})
		if err == nil && !swap.Swapped {
			return fmt.Errorf("the new lock %s was not granted", d.lock(i))
		}
		return err
	})
	// Only a quorum has accepted each lock, but some tests keep one replica. Read repair copies
	// the locks to the other owners, and the fsyncs of the puts then make them durable.
	all := client.Level{Consistency: client.All}
	c.forEach(d.locks, func(ctx context.Context, i int) error {
		_, err := kv.Get(ctx, d.lock(i), client.GetOptions{Level: all, Repair: true})
		return err
	})
	c.forEach(d.keys, func(ctx context.Context, i int) error {
		_, err := kv.Put(ctx, d.key(i), d.value(i), client.PutOptions{Level: all})
		return err
	})
	return d
}

// verify requires that c returns every key at QUORUM and grants none of the locks again.
func (d dataset) verify(c *cluster) {
	c.t.Helper()
	kv := c.client("")
	c.forEach(d.keys, func(ctx context.Context, i int) error {
		return checkValue(ctx, kv, d.key(i))
	})
	c.forEach(d.locks, func(ctx context.Context, i int) error {
		swap, err := kv.CompareAndSwap(ctx, d.lock(i), client.Expected{Absent: true}, []byte("thief"), client.SwapOptions{})
		if err == nil && swap.Swapped {
			return fmt.Errorf("the lock %s was granted twice", d.lock(i))
		}
		return err
	})
}

// forEach calls f concurrently for 0 to n-1 and requires that all calls succeed.
func (c *cluster) forEach(n int, f func(ctx context.Context, i int) error) {
	c.t.Helper()
	g, ctx := errgroup.WithContext(c.t.Context())
	g.SetLimit(32)
	for i := range n {
		g.Go(func() error { return f(ctx, i) })
	}
	require.NoError(c.t, g.Wait())
}
