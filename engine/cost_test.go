package engine_test

import (
	"fmt"
	"math/rand/v2"
	"path"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// costRun is a database in virtual time, with a workload that follows from a seed.
type costRun struct {
	t        *testing.T
	random   *rand.Rand
	noise    []byte
	fs       *vfs.Mem
	opts     *engine.Options
	db       *engine.DB
	families []costFamily

	userBytes int64  // keys and values, plus a page for each synced write
	reopen    func() // if not nil, ends a short run and starts the next one
}

// costFamily is a column family in which one key in largeEvery has a large value.
type costFamily struct {
	name                     string
	keys                     int
	small, large, largeEvery int
	text                     bool // zstd compresses the values much better than Snappy does
	maxRatio                 float64
}

const costDisk = 1 << 40

// TestCosts loads a database, makes garbage in random ways, and lets ten minutes pass with a
// trickle of writes. It then checks the disk use, the bytes written, and that writing has stopped.
//
// Make acceptance uses the default sizes. The other tiers shrink the data and the memory. They
// therefore also apply the bound to the tables and blob files alone, with a smaller constant.
func TestCosts(t *testing.T) {
	scale := int64(testenv.Size(16, 16, 1))
	for seed := range testenv.Seeds(t, testenv.Size(4, 12, 8, 100)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newCostRun(t, uint64(seed), scale).run(scale) })
		})
	}
}

// TestCostsOfShortRuns makes the same garbage with a program that ends after each batch. A rate
// limit keeps background compactions from finishing. The data fills 24 memtables.
func TestCostsOfShortRuns(t *testing.T) {
	scale := int64(testenv.Size(64, 64, 16))
	for seed := range testenv.Seeds(t, testenv.Size(3, 8, 20, 200)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newCostRun(t, uint64(seed), scale).runBriefly(16 << 20 / scale) })
		})
	}
}

func (c *costRun) runBriefly(memtable int64) {
	t := c.t
	defer func() { require.NoError(t, c.db.Close()) }()
	var compacted, inRun atomic.Int64
	c.opts.MemtableSize = memtable
	c.opts.MemoryBudget = 64 << 20
	c.opts.ShrinkTables()
	c.opts.Events = &engine.Events{Compacted: func(info engine.CompactionInfo) {
		compacted.Add(info.BytesWritten)
		inRun.Add(info.BytesWritten)
	}}
	restart := func(pause time.Duration) {
		inRun.Store(0)
		require.NoError(t, c.db.Close())
		require.LessOrEqual(t, inRun.Load(), 4*memtable, "the work of Close")
		time.Sleep(pause)
		c.db = open(t, "db", c.opts)
	}
	restart(0)
	for _, f := range c.families {
		c.update(f, "put", func(int) bool { return true })
	}
	waitIdle(t, c.db)

	c.opts.CompactionRate = 1
	c.reopen = func() { restart(5 * time.Second) }
	c.reopen()
	for _, f := range c.families {
		c.makeGarbage(f)
	}
	for range 60 {
		c.heartbeat()
	}
	files, _ := c.diskUse()
	written := compacted.Load()
	for range 10 {
		c.heartbeat()
	}
	require.LessOrEqual(t, compacted.Load()-written, 3*memtable, "a settled database keeps writing")

	c.opts.CompactionRate = 0
	restart(0)
	require.NoError(t, c.db.Compact(nil, nil))
	live := c.db.LiveFileBytes()
	t.Logf("%d KiB in files, against %d compacted; compactions wrote %.1f bytes per byte", files>>10, live>>10, float64(written)/float64(c.userBytes))
	require.LessOrEqual(t, files, int64(c.families[0].maxRatio*float64(live))+4*memtable, "the tables and blob files")
	require.LessOrEqual(t, written, 8*c.userBytes, "the bytes written")
}

func oneOf[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func newCostRun(t *testing.T, seed uint64, scale int64) *costRun {
	r := rand.New(rand.NewPCG(seed, 0))
	c := &costRun{t: t, random: r, fs: vfs.NewVolatileMem(), noise: make([]byte, 4<<20)}
	_, _ = rand.NewChaCha8([32]byte{}).Read(c.noise) // never fails
	c.fs.SetCapacity(costDisk)
	c.fs.SetHolePunching(r.IntN(2) == 0)
	c.opts = &engine.Options{FS: c.fs, MemoryBudget: max(engine.MinMemoryBudget, 256<<20/scale)}
	c.opts.Sync = oneOf(r, engine.SyncPerWrite, engine.SyncPerSecond, engine.SyncNone)
	c.db = open(t, "db", c.opts)
	policy := oneOf(r, engine.Leveled, engine.Leveled, engine.Leveled, engine.Tiered)
	count := 1 + r.IntN(3)
	for i := range count {
		f := costFamily{small: oneOf(r, 100, 1000, 6000), large: oneOf(r, 1000, 20_000, 200_000), largeEvery: oneOf(r, 1, 10, 100), text: r.IntN(4) == 0}
		f.keys = int(400<<20/scale) / count / (100 + f.small + (f.large-f.small)/f.largeEvery)
		f.name = fmt.Sprint("family", i)
		f.maxRatio = map[bool]float64{false: 1.4, true: 1.7}[policy == engine.Tiered]
		t.Logf("%v, sync %v: %+v", policy, c.opts.Sync, f)
		_, err := c.db.CreateFamily(f.name, &engine.FamilyOptions{Compaction: policy})
		require.NoError(t, err)
		c.families = append(c.families, f)
	}
	return c
}

func (c *costRun) run(scale int64) {
	t, db := c.t, c.db
	defer db.Close()
	for _, f := range c.families {
		c.update(f, "put", func(int) bool { return true })
	}
	for range 1 + c.random.IntN(3) {
		time.Sleep(oneOf(c.random, 0, 5*time.Second, 4*time.Minute))
		snapshot := db.NewSnapshot()
		if c.random.IntN(4) > 0 {
			require.NoError(t, snapshot.Close())
		}
		for _, f := range c.families {
			c.makeGarbage(f)
		}
		time.Sleep(oneOf(c.random, 0, 5*time.Minute))
		require.NoError(t, snapshot.Close())
	}
	for range 600 {
		c.heartbeat()
		time.Sleep(time.Second)
	}
	settled := db.Metrics().Space
	files, disk := c.diskUse()

	time.Sleep(10 * time.Minute)
	written := db.Metrics().WriteStats.Total()
	time.Sleep(10 * time.Minute)
	require.Equal(t, written, db.Metrics().WriteStats.Total(), "a settled database keeps writing")

	require.NoError(t, db.Compact(nil, nil))
	waitIdle(t, db)
	compacted := db.LiveFileBytes()
	t.Logf("%d KiB on disk, of which %d in files, against %d compacted; wrote %.1f bytes per byte",
		disk>>10, files>>10, compacted>>10, float64(written)/float64(c.userBytes))
	limit := int64(c.families[0].maxRatio * float64(compacted))
	require.LessOrEqual(t, disk, limit+32<<20, "the directory")
	require.LessOrEqual(t, files, limit+16<<20/scale, "the tables and blob files")
	require.LessOrEqual(t, settled.Reserve, compacted/4+16<<20, "the reserve")
	require.LessOrEqual(t, written, 5*c.userBytes, "the bytes written")
}

// diskUse returns the space of the tables and blob files, and of all files but the reserve.
func (c *costRun) diskUse() (files, all int64) {
	names, err := c.fs.List("db")
	require.NoError(c.t, err)
	for _, name := range names {
		info, err := c.fs.Stat("db/" + name)
		if err != nil || name == "CAMBIUM-RESERVE" {
			continue
		}
		all += vfs.Allocated(info)
		if ext := path.Ext(name); ext == ".sst" || ext == ".blob" {
			files += vfs.Allocated(info)
		}
	}
	return files, all
}

// makeGarbage applies one kind of operation to some of a family's keys.
func (c *costRun) makeGarbage(f costFamily) {
	share := 0.1 + 0.9*c.random.Float64()
	choice := c.random.IntN(4)
	chosen := []func(int) bool{
		func(int) bool { return c.random.Float64() < share },
		func(i int) bool { return float64(i%20) < 20*share },
		func(i int) bool { return float64(i) < share*float64(f.keys) },
		func(i int) bool { return i%f.largeEvery == 0 && c.random.Float64() < share },
	}[choice]
	op := oneOf(c.random, "put", "shrink", "expire", "delete", "delete range")
	c.t.Logf("%s: %s, choice %d, share %.2f", f.name, op, choice, share)
	c.update(f, op, chosen)
}

// update applies op to the chosen keys, in ascending or in scattered order.
func (c *costRun) update(f costFamily, op string, chosen func(int) bool) {
	key := func(i int) []byte { return fmt.Appendf(nil, "key%09d", i) }
	stride := oneOf(c.random, 1, 1_000_003)
	if op == "delete range" {
		stride = 1
	}
	b := c.db.NewBatch()
	for n := 0; n < f.keys; n++ {
		i := int(int64(n) * int64(stride) % int64(f.keys))
		if !chosen(i) {
			continue
		}
		size := f.small
		if i%f.largeEvery == 0 {
			size = f.large
		}
		family, err := c.db.Family(f.name)
		require.NoError(c.t, err)
		in := b.In(family)
		switch op {
		case "put":
			in.Put(key(i), c.value(size, f.text))
		case "shrink":
			in.Put(key(i), c.value(10, false))
		case "expire":
			in.PutTTL(key(i), c.value(size, f.text), oneOf(c.random, time.Second, time.Minute, 2*time.Minute, 1000*time.Hour))
		case "delete":
			in.Delete(key(i))
		case "delete range":
			for n+1 < f.keys && chosen(n+1) {
				n++
			}
			in.DeleteRange(key(i), key(n+1))
			n++
		}
		if b.Size() >= 32<<10 {
			c.apply(b)
			b = c.db.NewBatch()
		}
	}
	c.apply(b)
}

func (c *costRun) heartbeat() {
	b := c.db.NewBatch()
	b.Put([]byte("heartbeat"), c.value(8, false))
	c.apply(b)
}

func (c *costRun) apply(b *engine.Batch) {
	c.userBytes += int64(b.Size())
	if c.opts.Sync == engine.SyncPerWrite {
		c.userBytes += 4096
	}
	require.NoError(c.t, c.db.Apply(b, nil))
	synctest.Wait() // so that the seed determines the tree
	if c.reopen != nil {
		c.reopen()
	}
}

func (c *costRun) value(size int, text bool) []byte {
	value := c.noise[c.random.IntN(len(c.noise)-size):][:size]
	if text {
		return fmt.Appendf(nil, "%x", value[:size/2])
	}
	return value
}
