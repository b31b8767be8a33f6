package engine

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

// TestBulkWritesPostponeL0 fills L0 with overlapping tables. Whether the writes count as bulk
// depends on the speed of compactions, which the test sets.
func TestBulkWritesPostponeL0(t *testing.T) {
	const slow, fast = 1 << 10, 1 << 30
	for name, c := range map[string]struct {
		drainRate float64
		flushes   int64
		then      func(*testing.T, *DB)
		wantL0    int
	}{
		"light writes":     {drainRate: fast, flushes: 4, wantL0: 0},
		"bulk writes":      {drainRate: slow, flushes: compaction.BulkL0Tables - 1, wantL0: compaction.BulkL0Tables - 1},
		"more bulk writes": {drainRate: slow, flushes: compaction.BulkL0Tables, wantL0: 0},
		"the writes stop":  {drainRate: slow, flushes: 5, then: func(*testing.T, *DB) { time.Sleep(time.Minute) }},
		"the writes stop, and compactions have been slow": {
			drainRate: 1, flushes: 5, then: func(*testing.T, *DB) { time.Sleep(time.Minute) },
		},
		"a compaction has failed": {drainRate: slow, flushes: 5, then: func(_ *testing.T, db *DB) {
			db.scheduler.CompactionDone(errors.New("injected"))
			time.Sleep(db.opts.tuning.retryDelay)
			db.scheduler.Schedule()
			synctest.Wait()
		}},
		"the debt delays writes": {drainRate: slow, flushes: 5, then: func(_ *testing.T, db *DB) {
			user, compacted := db.writeStats.compactionCost()
			db.load.limiter.Sample(user, compacted, false, 0, 1, time.Now())
			db.scheduler.Schedule()
			synctest.Wait()
		}},
		"WaitIdle is called": {drainRate: slow, flushes: 5, then: func(t *testing.T, db *DB) { require.NoError(t, db.WaitIdle(t.Context())) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				opts := &Options{FS: NewMemFS(), Sync: SyncNone, Compression: NoCompression, MemtableSize: 64 << 10}
				opts.tuning = tuning{maxPerFlush: 1, retryDelay: time.Microsecond}
				db, err := Open("db", opts)
				require.NoError(t, err)
				defer func() { require.NoError(t, db.Close()) }()
				db.throughput.AssumeDrainRate(c.drainRate)
				db.load.limiter.AssumeWriteRate(8*pacing.IdleWriteRate, time.Now())
				flushes := func() int64 {
					db.mu.Lock()
					defer db.mu.Unlock()
					return db.completed.Flushes
				}
				for i := 0; flushes() < c.flushes; i++ {
					require.NoError(t, db.Put(fmt.Append(nil, i%50), make([]byte, 1000), nil))
					time.Sleep(100 * time.Microsecond)
				}
				synctest.Wait()
				if c.then != nil {
					c.then(t, db)
				}
				v := db.set.Current(0)
				defer v.Unref()
				require.Len(t, v.Levels[0], c.wantL0)
			})
		})
	}
}
