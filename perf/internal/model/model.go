package model

import (
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// treeModel represents an LSM tree by entry counts. The counts are expected values and therefore
// real numbers. A column is one of modelColumns equal parts of the key space.
type treeModel struct {
	keys    float64 // size of the key space
	loading bool    // true during the load, when every write is to a new key
	present float64 // keys written so far during the load

	l0      []float64   // distinct entries in each L0 table, oldest first
	levels  [][]float64 // leveled: entries per column in each level below L0, top down
	runs    []float64   // universal: entries in each sorted run, newest first
	flushed float64
	merged  float64

	unit  float64 // entries per flush
	base  float64 // target size of the base level
	ratio float64 // maximum size ratio of adjacent levels
}

// inputs holds the values that the model takes from measurements instead of deriving them.
type inputs struct {
	Tables float64 // table bytes per live byte, which reflects compression and overhead
	L0     float64 // flushed bytes per user byte (L0 may compress less); if 0, Tables
	Log    float64 // WAL bytes per user byte
	Blob   float64 // blob file bytes per user byte
	Flush  int64   // memtable bytes per flush; if 0, the memtable size
	Table  float64 // size of a flushed table; if 0, it is derived from Flush
	// CompactionSpeed is the ratio of compaction throughput to unthrottled flush throughput, for
	// the load and for the overwrite. Zero means that compaction always keeps up.
	CompactionSpeed [2]float64
	// Peer selects the level sizes that the benchmark configures for RocksDB and Pebble (a base
	// level of four flushes and a ratio of ten) instead of Cambium's.
	Peer bool
}

// These constants mirror those of package compaction.
const (
	modelTrigger = 4
	modelMinStep = 3
	modelLevels  = 6 // below L0
	modelColumns = 64
)

// predict returns the predictions for the load and overwrite steps under c. It returns false if
// there is no model for the policy.
func predict(policy string, c workload.Config, m inputs) (load, overwrite report.Prediction, ok bool) {
	entry := float64(c.KeySize) + float64(c.ValueSize)
	unit := float64(m.Flush)
	if unit == 0 {
		unit = float64(c.Memtable)
	}
	if unit == 0 {
		unit = 64 << 20
	}
	base, ratio := 4*unit, 16.0 // the level sizes of package engine
	if m.Peer {
		base, ratio = min(256<<20, 4*unit), 10
	}
	t := &treeModel{
		keys: float64(c.Keys), unit: max(1, unit/entry),
		base: max(4<<20, base) / (entry * m.Tables), ratio: ratio,
	}
	if m.L0 == 0 {
		m.L0 = m.Tables
	}
	if m.Table > 0 {
		t.unit = max(1, m.Table/(entry*m.L0))
	}
	var tiered *tieredModel
	afterFlush, drain := t.leveled, func() {}
	switch limits, isTiered := policyLimits[policy]; {
	case isTiered:
		tiered = &tieredModel{treeModel: t, maxRuns: limits.runs, maxSpace: limits.space}
		afterFlush, drain = tiered.afterFlush, tiered.drain
	case policy == "universal":
		afterFlush = t.universal
	case policy != "leveled":
		return load, overwrite, false
	}
	step := func(n int) report.Prediction {
		t.loading, t.flushed, t.merged = n == 0, 0, 0
		if tiered != nil {
			tiered.fromL0, tiered.speed = 0, m.CompactionSpeed[n]
		}
		for left := t.keys; left > 0; left -= t.unit {
			t.flush(min(left, t.unit))
			afterFlush()
		}
		drain()
		p := report.Prediction{Flush: t.flushed * m.L0 / t.keys, Compaction: t.merged * m.Tables / t.keys}
		p.Factor = m.Log + m.Blob + p.Flush + p.Compaction
		total := sum(t.l0) + sum(t.runs)
		if tiered != nil {
			total, _ = tiered.sizes()
		}
		for _, level := range t.levels {
			total += sum(level)
		}
		p.Space = total * m.Tables / t.keys
		return p
	}
	return step(0), step(1), true
}

// flush adds an L0 table that results from n writes.
func (t *treeModel) flush(n float64) {
	distinct := n
	if t.loading {
		t.present += n
	} else {
		distinct = t.keys * -math.Expm1(n*math.Log1p(-1/max(2, t.keys)))
	}
	t.flushed += distinct
	t.l0 = append(t.l0, distinct)
}

// union returns the expected number of distinct keys in the union of two random sets of a and b
// keys. Both are drawn from the same fraction, share, of the key space.
func (t *treeModel) union(a, b, share float64) float64 {
	if t.loading {
		return a + b
	}
	return a + b - a*b/(t.keys*share)
}

func (t *treeModel) unionAll(sets []float64) float64 {
	all := 0.0
	for _, s := range sets {
		all = t.union(all, s, 1)
	}
	return all
}

// leveled models leveled compaction. It merges L0 into the base level. Then, from each level that
// exceeds its target size, it pushes down the columns with the lowest overlap ratio.
func (t *treeModel) leveled() {
	const part = 1.0 / modelColumns
	if len(t.levels) == 0 {
		t.levels = [][]float64{make([]float64, modelColumns)}
	}
	if len(t.l0) >= modelTrigger {
		run := t.unionAll(t.l0) * part
		for c, held := range t.levels[0] {
			t.levels[0][c] = t.union(run, held, part)
		}
		t.merged += sum(t.levels[0])
		t.l0 = nil
	}
	steps, step := t.steps()
	for len(t.levels) <= steps {
		t.levels = slices.Insert(t.levels, 0, make([]float64, modelColumns))
	}
	if steps == 0 {
		return
	}
	target := t.base
	for i := range len(t.levels) - 1 {
		level, below := t.levels[i], t.levels[i+1]
		for over := sum(level) - target; over > 0; {
			c := cheapestColumn(level, below)
			over -= level[c]
			after := t.union(level[c], below[c], part)
			if below[c] > 0 {
				t.merged += after
			}
			level[c], below[c] = 0, after
		}
		target *= step
	}
}

// steps returns the number of level transitions from the base level to the largest level, and the
// size ratio of each transition.
func (t *treeModel) steps() (n int, step float64) {
	largest := 0.0
	for _, level := range t.levels {
		largest = max(largest, sum(level))
	}
	growth := largest / t.base
	for n < modelLevels-1 && growth > math.Pow(t.ratio, float64(n)) {
		n++
	}
	if n > 0 && math.Pow(growth, 1/float64(n)) < modelMinStep {
		n--
	}
	return n, math.Pow(growth, 1/float64(max(1, n)))
}

// cheapestColumn returns the non-empty column of level that has the lowest ratio of overlapping
// entries in the next level to its own entries.
func cheapestColumn(level, below []float64) int {
	best, least := 0, math.Inf(1)
	for c, held := range level {
		if held > 0 && below[c]/held < least {
			best, least = c, below[c]/held
		}
	}
	return best
}

// universal models RocksDB's universal compaction with default options. Each L0 table counts as a
// sorted run.
func (t *treeModel) universal() {
	t.runs, t.l0 = append(t.l0, t.runs...), nil // L0 holds one table, so the order stays newest first
	for {
		from, to := universalPick(t.runs)
		if from == to {
			return
		}
		run := t.unionAll(t.runs[from:to])
		t.merged += run
		t.runs = slices.Replace(t.runs, from, to, run)
	}
}

// universalPick returns the range of runs, given newest first, that universal compaction merges
// next. The range is empty if there is nothing to merge. The first rule that matches applies:
//   - If the newer runs together are at least twice as large as the oldest, merge all runs.
//   - Merge adjacent runs as long as each is at most 1% larger than the sum of those before it.
//   - If there are more than four runs, merge the newest ones so that four remain.
func universalPick(runs []float64) (from, to int) {
	n := len(runs)
	if n < modelTrigger {
		return 0, 0
	}
	if sum(runs[:n-1]) >= 2*runs[n-1] {
		return 0, n
	}
	for from := range n - 1 {
		together := runs[from]
		to := from + 1
		for ; to < n && runs[to] <= 1.01*together; to++ {
			together += runs[to]
		}
		if to > from+1 {
			return from, to
		}
	}
	if n > modelTrigger {
		return 0, n - modelTrigger + 1
	}
	return 0, 0
}

func sum(v []float64) float64 {
	all := 0.0
	for _, x := range v {
		all += x
	}
	return all
}

// Annotate adds predictions to the load and overwrite phases of a writeamp run.
func Annotate(r *report.Run) {
	if len(r.Phases) != 4 {
		return
	}
	load, over := &r.Phases[0], &r.Phases[2]
	if load.Space.Live == 0 || load.Space.Tables == 0 || load.Settled == nil {
		return
	}
	tables := float64(load.Space.Tables) / float64(load.Space.Live)
	loadPrediction, overPrediction, ok := predict(workload.EffectivePolicy(r.Config.Engine, r.Config.Compaction), r.Config, inputs{
		Tables:          tables,
		Log:             load.Settled.PerUserByte(load.Settled.Cause("wal")),
		Blob:            load.Settled.PerUserByte(load.Settled.Cause("blob")),
		L0:              load.Settled.PerUserByte(load.Settled.Cause("flush")),
		Flush:           load.FlushBytes,
		Table:           medianFlushSize(load.Jobs),
		CompactionSpeed: [2]float64{compactionSpeed(load, tables), compactionSpeed(over, tables)},
		Peer:            r.Config.Engine != workload.Cambium,
	})
	if ok {
		load.Predicted = &loadPrediction
		if over.Workload == workload.Overwrite.Name { // the model assumes uniformly distributed keys
			over.Predicted = &overPrediction
		}
	}
}

// medianFlushSize returns the median size of the flushed tables, or 0 if jobs contains no flush.
// This is less than the memtable bytes per flush, because memtables have per-entry overhead.
func medianFlushSize(jobs []report.Job) float64 {
	var made []int64
	for _, j := range jobs {
		if j.Kind == "flush" {
			made = append(made, j.Written)
		}
	}
	if len(made) == 0 {
		return 0
	}
	slices.Sort(made)
	return float64(made[len(made)/2])
}

// compactionSpeed returns the throughput of compactions during the phase's operations, divided by
// the flush throughput that the writes would have reached without compaction stalls. It returns 0
// if the phase lists no compactions. tables is the number of table bytes per user byte.
func compactionSpeed(p *report.Phase, tables float64) float64 {
	var wrote int64
	var busy, until time.Duration
	for _, j := range p.Jobs { // sorted by start time
		end := j.At + j.Duration
		if j.Kind != "compaction" || j.At < 0 || end > p.Elapsed {
			continue
		}
		wrote += j.Written
		busy += max(0, end-max(until, j.At))
		until = max(until, end)
	}
	held := (p.Stalls.ByCause["l0files"] + p.Stalls.ByCause["debt"]) / time.Duration(max(1, p.Threads))
	put := float64(p.Settled.UserBytes) * tables
	if busy <= 0 || put <= 0 || p.Elapsed <= held {
		return 0
	}
	return float64(wrote) / busy.Seconds() / (put / (p.Elapsed - held).Seconds())
}
