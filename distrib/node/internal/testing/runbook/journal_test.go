package runbook

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
)

// journal writes a new key at QUORUM every few milliseconds, and reads none until the end. No later
// write or read repair can therefore hide the loss of one of them.
type journal struct {
	stop func() // ends the writes and waits for the last one

	mu   sync.Mutex
	keys [][]byte // the acknowledged keys
}

func (c *cluster) startJournal() *journal {
	ctx, cancel := context.WithCancel(c.t.Context())
	var writer sync.WaitGroup
	j, kv := &journal{stop: func() {
		cancel()
		writer.Wait()
	}}, c.client("")
	c.t.Cleanup(j.stop)
	writer.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			key := fmt.Appendf(nil, "journal%d", i)
			if _, err := kv.Put(ctx, key, valueOf(key), client.PutOptions{}); err == nil {
				j.mu.Lock()
				j.keys = append(j.keys, key)
				j.mu.Unlock()
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
	return j
}

// acknowledged returns the keys whose writes have been acknowledged so far.
func (j *journal) acknowledged() [][]byte {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.keys)
}

// verify requires that c has the given keys of the journal.
func (j *journal) verify(c *cluster, keys [][]byte) {
	c.t.Helper()
	require.NotEmpty(c.t, keys)
	kv := c.client("")
	c.forEach(len(keys), func(ctx context.Context, i int) error { return checkValue(ctx, kv, keys[i]) })
	c.t.Logf("found all %d acknowledged keys of the journal", len(keys))
}
