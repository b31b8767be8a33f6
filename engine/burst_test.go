//go:build !race

package engine_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestBurst writes faster than a slow disk can sustain, in synctest's virtual time. Each write must
// wait only briefly, throughput must stay steady, and Metrics must report the longest wait.
func TestBurst(t *testing.T) {
	testenv.Acceptance(t)
	for _, policy := range []engine.Compaction{engine.Leveled, engine.Tiered} {
		for _, writeLatency := range []time.Duration{20 * time.Millisecond, 200 * time.Millisecond} {
			t.Run(fmt.Sprintf("%s/%s per write", policy, writeLatency), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { testBurst(t, policy, writeLatency) })
			})
		}
	}
}

func testBurst(t *testing.T, policy engine.Compaction, writeLatency time.Duration) {
	fault := vfs.NewFault(vfs.NewMem())
	fault.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "*.sst", Delay: writeLatency, Forever: true})
	db := open(t, "db", &engine.Options{FS: fault, Compaction: policy, Compression: engine.NoCompression,
		MemoryBudget: 16 << 20, MemtableSize: 512 << 10, CompactionThreads: 1})
	defer db.Close()

	const windows = 15
	window, pause := 50*writeLatency, writeLatency/100 // offers 20 MB/s when a disk write takes 20 ms
	rng := rand.New(rand.NewPCG(1, 1))
	value := make([]byte, 4000)
	var accepted [windows]int // bytes
	var longest time.Duration
	minRate := int64(0) // lowest rate limit seen
	for started := time.Now(); ; time.Sleep(pause) {
		at := time.Now()
		now := int(at.Sub(started) / window)
		if now >= windows {
			break
		}
		if accepted[now] == 0 {
			if rate := db.Metrics().Stalls.RateLimit; rate > 0 && (minRate == 0 || rate < minRate) {
				minRate = rate
			}
		}
		for i := 0; i < len(value); i += 2 {
			value[i] = byte(rng.Uint32())
		}
		require.NoError(t, db.Put(fmt.Appendf(nil, "key-%08d", rng.IntN(12_500)), value, nil))
		longest = max(longest, time.Since(at))
		accepted[now] += len(value)
	}
	t.Logf("bytes accepted per %s: %d; lowest rate limit %d bytes/s; longest wait %s", window, accepted, minRate, longest)

	require.LessOrEqual(t, longest, 100*time.Millisecond+writeLatency)
	late := accepted[windows/2:]
	sum := 0
	for _, n := range late {
		sum += n
	}
	require.Less(t, sum/len(late), accepted[0]*19/20, "writes were never slowed: the offered load is too low")
	require.Positive(t, minRate)
	require.Greater(t, slices.Min(late), slices.Max(late)/4, "throughput is uneven")
	m := db.Metrics().Stalls
	require.Equal(t, longest, m.Longest)
	require.Positive(t, m.ByCause[m.LongestCause])
	require.NotEmpty(t, m.Advice)
}
