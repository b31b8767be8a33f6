package engine

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

// openThrottled returns a database whose L0 is full and never compacted, so that it limits writes
// to a constant rate. It must be called in a synctest bubble.
func openThrottled(t *testing.T, maxStall time.Duration) (db *DB, bytesPerSecond float64) {
	db, err := Open("db", &Options{FS: NewMemFS(), Sync: SyncNone, Compression: NoCompression, MaxStall: maxStall})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	db.scheduler.PauseCompactions()
	for range Leveled.runLimits().Stop {
		require.NoError(t, db.Put([]byte("key"), nil, nil))
		require.NoError(t, db.Flush())
	}
	db.stall.uncheckedBytes = 0 // the writes above were too small to trigger a check of the backlog
	rate, _ := pacing.WriteController{RunBacklog: 1, DrainRate: pacing.InitialDrainRate}.Rate()
	return db, rate
}

// TestGroupsObeyTheWriteRate checks that the bytes of a group's followers are delayed too.
func TestGroupsObeyTheWriteRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, allowed := openThrottled(t, time.Minute)
		const duration, size = 10 * time.Second, 16 << 10
		var written atomic.Int64
		var writers sync.WaitGroup
		end := time.Now().Add(duration)
		for i := range 32 {
			writers.Go(func() {
				for time.Now().Before(end) && written.Load() < 48<<20 {
					require.NoError(t, db.Put(fmt.Append(nil, i), make([]byte, size), nil))
					written.Add(size)
				}
			})
		}
		writers.Wait()
		require.InEpsilon(t, allowed*duration.Seconds(), written.Load(), 0.1)

		db.stall.addFollower(1 << 20)
		time.Sleep(time.Minute)
		idleEnd := time.Now()
		require.NoError(t, db.Put([]byte("key"), nil, nil))
		require.Less(t, time.Since(idleEnd), 2*minWriteDelay, "idle time must count as delay")
	})
}

// TestDeferredDelayIsBelowMaxStall checks that a small write does not time out on the delay that
// earlier writes have deferred, even if the allowed rate has fallen since.
func TestDeferredDelayIsBelowMaxStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, _ := openThrottled(t, 10*time.Millisecond)
		for i := range 50 {
			if i == 25 {
				db.throughput.AssumeDrainRate(pacing.InitialDrainRate / 30)
			}
			require.NoError(t, db.Put([]byte("key"), make([]byte, 30), nil))
		}
	})
}
