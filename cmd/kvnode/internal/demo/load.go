package demo

import (
	"context"
	cryptorand "crypto/rand"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
)

// The load has at most 200 requests per second. A few of its keys are hot, and every tenth key has
// a large value. All keys take at most 50 MiB.
const (
	loadWorkers    = 4
	loadInterval   = 20 * time.Millisecond
	loadTimeout    = 2 * time.Second
	loadKeys       = 5000
	loadSmallBytes = 3 << 10
	loadLargeBytes = 64 << 10
)

// loadGenerator sends light traffic, so that the console has something to show.
type loadGenerator struct {
	mu      sync.Mutex         // guards cancel, and is held while the workers start or stop
	cancel  context.CancelFunc // nil unless the load is running
	workers sync.WaitGroup
}

func (l *loadGenerator) running() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.cancel != nil
}

func (l *loadGenerator) start(ctx context.Context, nodes cluster) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cancel != nil {
		return
	}
	ctx, l.cancel = context.WithCancel(ctx)
	for range loadWorkers {
		l.workers.Go(func() { generateLoad(ctx, nodes) })
	}
}

func (l *loadGenerator) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.cancel != nil {
		l.cancel()
		l.workers.Wait()
		l.cancel = nil
	}
}

func generateLoad(ctx context.Context, nodes cluster) {
	keys := rand.NewZipf(rand.New(rand.NewPCG(rand.Uint64(), 0)), 1.1, 2, loadKeys-1)
	ticker := time.NewTicker(loadInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			sendRandomRequest(ctx, nodes, keys.Uint64())
		}
	}
}

// sendRandomRequest reads or writes a key through a random node. It ignores failures, which the
// console shows.
func sendRandomRequest(ctx context.Context, nodes cluster, number uint64) {
	conn, err := nodes.Conn(1 + rand.IntN(len(nodes.List())))
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	key, size := fmt.Appendf(nil, "load/%d", number), loadSmallBytes
	if number%10 == 9 {
		size = loadLargeBytes
	}
	if rand.IntN(100) < 60 {
		_, _ = api.NewKVClient(conn).Get(ctx, &api.GetRequest{Key: key})
		return
	}
	value := make([]byte, size)
	_, _ = cryptorand.Read(value) // never fails
	_, _ = api.NewKVClient(conn).Put(ctx, &api.PutRequest{Key: key, Value: value})
}
