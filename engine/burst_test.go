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
	"github.com/cambiumdb/cambium/internal/vfs"
)

// TestBurst offers for a while, in the time of a bubble, more than a slow device can take, and asks
// that each write waits for a moment only, that writes go on all the time, and that Metrics names
// the longest wait.
func TestBurst(t *testing.T) {
	for _, policy := range []engine.Compaction{engine.Leveled, engine.Tiered, engine.LazyLeveled} {
		for _, device := range []time.Duration{20 * time.Millisecond, 200 * time.Millisecond} {
			t.Run(fmt.Sprintf("%s/%s a write", policy, device), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { testBurst(t, policy, device) })
			})
		}
	}
}

func testBurst(t *testing.T, policy engine.Compaction, device time.Duration) {
	fault := vfs.NewFault(vfs.NewMem())
	fault.Add(vfs.Rule{Ops: vfs.OpWrite, Path: "*.sst", Delay: device, Forever: true})
	db := open(t, "db", &engine.Options{FS: fault, Compaction: policy, Compression: engine.NoCompression,
		MemoryBudget: 16 << 20, MemtableSize: 512 << 10, CompactionThreads: 1})
	defer db.Close()

	const windows = 15
	window, pause := 50*device, device/100 // 20 MB/s at 20 ms a write
	rng := rand.New(rand.NewPCG(1, 1))
	value := make([]byte, 4000)
	var accepted [windows]int // bytes
	var longest time.Duration
	held := int64(0) // the least that writes were held to
	for begun := time.Now(); ; time.Sleep(pause) {
		at := time.Now()
		now := int(at.Sub(begun) / window)
		if now >= windows {
			break
		}
		if accepted[now] == 0 {
			if rate := db.Metrics().Stalls.RateLimit; rate > 0 && (held == 0 || rate < held) {
				held = rate
			}
		}
		for i := 0; i < len(value); i += 2 {
			value[i] = byte(rng.Uint32())
		}
		require.NoError(t, db.Put(fmt.Appendf(nil, "key-%08d", rng.IntN(12_500)), value, nil))
		longest = max(longest, time.Since(at))
		accepted[now] += len(value)
	}
	t.Logf("accepted in each %s: %d; held to %d bytes a second and more; longest wait %s", window, accepted, held, longest)

	require.LessOrEqual(t, longest, 100*time.Millisecond+device)
	late := accepted[windows/2:]
	sum := 0
	for _, n := range late {
		sum += n
	}
	require.Less(t, sum/len(late), accepted[0]*19/20, "nothing was slowed: too little was offered")
	require.Positive(t, held)
	require.Greater(t, slices.Min(late), slices.Max(late)/4, "by fits and starts")
	m := db.Metrics().Stalls
	require.Equal(t, longest, m.Longest)
	require.Positive(t, m.ByCause[m.LongestCause])
	require.NotEmpty(t, m.Advice)
}
