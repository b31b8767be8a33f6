package chaos

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// largeWriter overwrites one key with values of up to 2 MB. Each starts with a rising number.
type largeWriter struct {
	kv           *client.Client
	key          []byte
	level        client.Level
	acknowledged atomic.Uint64
}

func (w *largeWriter) run(ctx context.Context, seed uint64) {
	source := rand.NewChaCha8([32]byte{byte(seed)})
	noise := make([]byte, 2<<20)
	_, _ = source.Read(noise) // never fails
	for n := uint64(1); ctx.Err() == nil; n++ {
		value := append(binary.BigEndian.AppendUint64(nil, n), noise[:source.Uint64()%uint64(len(noise))]...)
		if _, err := w.kv.Put(ctx, w.key, value, client.PutOptions{Level: w.level}); err == nil {
			w.acknowledged.Store(n)
		} else {
			time.Sleep(50 * time.Millisecond)
		}
	}
}

// check waits for a successful write and read. The read must include that write.
func (w *largeWriter) check(t *testing.T, ctx context.Context) error {
	before := w.acknowledged.Load()
	return poll(ctx, func(ctx context.Context) []string {
		want := w.acknowledged.Load()
		if want == before {
			return []string{fmt.Sprintf("no put of %s succeeds", w.key)}
		}
		item, err := w.kv.Get(ctx, w.key, client.GetOptions{Level: w.level})
		if err != nil {
			return []string{err.Error()}
		}
		var latest uint64
		for _, s := range item.Siblings {
			latest = max(latest, binary.BigEndian.Uint64(s.Value.Data))
		}
		require.GreaterOrEqual(t, latest, want, "%s has lost an acknowledged write", w.key)
		return nil
	})
}

// TestKillsBesideDeadNode kills one of two nodes again and again, while the third is dead. The two
// must serve all keys after each restart, without an operator.
func TestKillsBesideDeadNode(t *testing.T) {
	testenv.Acceptance(t)
	const seed = 1
	o := options(t, 3, 1, seed)
	c, err := startCluster(t.Context(), &o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.close()) })
	require.NoError(t, poll(t.Context(), c.recovered))
	kv, err := client.Open(t.Context(), client.Options{Endpoints: c.addresses()})
	require.NoError(t, err)
	defer kv.Close()
	c.nodes[2].server.Kill()

	var load sync.WaitGroup
	defer load.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var writers []*largeWriter
	for i, level := range []client.Consistency{client.Quorum, client.Quorum, client.Quorum, client.Linearizable} {
		w := &largeWriter{kv: kv, key: fmt.Append(nil, "key", i), level: client.Level{Consistency: level}}
		writers = append(writers, w)
		load.Go(func() { w.run(ctx, uint64(i)) })
	}
	rng := rand.New(rand.NewPCG(seed, 0))
	kills := testenv.Size(0, 0, 10, 300)
	for kill := range kills {
		time.Sleep(time.Duration(rng.Int64N(int64(300 * time.Millisecond))))
		n := c.nodes[rng.IntN(2)]
		n.server.Kill()
		require.NoError(t, c.start(ctx, n))
		recovery, cancel := context.WithTimeout(ctx, nodeTimeout)
		for _, w := range writers {
			require.NoError(t, w.check(t, recovery), "after kill %d, of %s", kill+1, n.name)
		}
		cancel()
	}
	tears := 0
	for _, n := range c.nodes {
		log, err := os.ReadFile(filepath.Join(c.dir, n.name+".log"))
		require.NoError(t, err)
		tears += bytes.Count(log, []byte("ignoring a torn tail"))
	}
	t.Logf("%d of %d kills have torn a write", tears, kills)
	if kills >= 100 { // a few random kills may all miss the writes
		require.Positive(t, tears)
	}
}
