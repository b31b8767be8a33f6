package engine_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// shortStallOptions returns options for a synctest bubble, with a MaxStall of three seconds.
func shortStallOptions(fs vfs.FS) *engine.Options {
	opts := small(fs)
	opts.MaxStall = 3 * time.Second
	opts.Compression = engine.NoCompression // pure-Go zstd keeps channels, which cannot cross bubbles
	return opts
}

// TestMaxStall blocks all flushes. A write must fail after MaxStall without any effect, and writes
// must resume once flushes do.
func TestMaxStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fault := vfs.NewFault(vfs.NewMem())
		opts := shortStallOptions(fault)
		db := open(t, "db", opts)
		defer db.Close()
		device := blockOps(fault, vfs.Rule{Ops: vfs.OpWrite, Path: "*.sst"})
		value := make([]byte, 200)
		for i := 0; ; i++ {
			key := fmt.Appendf(nil, "%06d", i)
			at := time.Now()
			err := db.Put(key, value, nil)
			require.LessOrEqual(t, time.Since(at), opts.MaxStall+100*time.Millisecond)
			if err == nil {
				continue
			}
			require.ErrorIs(t, err, engine.ErrStalled)
			require.ErrorContains(t, err, "memtables")
			require.GreaterOrEqual(t, time.Since(at), opts.MaxStall)
			require.Equal(t, opts.MaxStall, db.Metrics().Stalls.MaxStall)
			_, err = db.Get(key)
			require.ErrorIs(t, err, engine.ErrNotFound)
			device.release()
			require.NoError(t, db.Flush())
			require.NoError(t, db.Put(key, value, nil))
			return
		}
	})
}

// TestIngestWaitsForCompaction ingests overlapping tables while compactions are blocked. Each adds
// a sorted run, so eventually an ingest must stall and time out. Other writes must not wait for it.
func TestIngestWaitsForCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fault := vfs.NewFault(vfs.NewMem())
		opts := shortStallOptions(fault)
		db := open(t, "db", opts)
		defer db.Close()
		table := makeTable(t, fault, "t.table", "a=1 z=1")
		device := blockOps(fault, vfs.Rule{Ops: vfs.OpCreate, Path: "*.sst", Forever: true})
		defer device.release()
		for i := 0; ; i++ {
			require.Less(t, i, 40, "no ingest stalled despite this many runs")
			started := time.Now()
			put := make(chan time.Duration, 1)
			go func() {
				time.Sleep(opts.MaxStall / 2)
				at := time.Now()
				if err := db.Put([]byte("zz"), nil, nil); err != nil {
					t.Error(err)
				}
				put <- time.Since(at)
			}()
			err := db.Ingest(table)
			took := time.Since(started)
			require.Less(t, <-put, 100*time.Millisecond)
			if err == nil {
				continue
			}
			require.ErrorIs(t, err, engine.ErrStalled)
			require.ErrorContains(t, err, "ingest into db: stalled: waited 3")
			require.InDelta(t, opts.MaxStall, took, float64(100*time.Millisecond))
			require.Greater(t, i, 12)
			break
		}
		device.release()
		require.NoError(t, db.WaitIdle(t.Context()))
		require.NoError(t, db.Ingest(table))
		require.Equal(t, "a=1 z=1 zz=", content(t, db, nil))
	})
}
