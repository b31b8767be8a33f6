package pacing

import (
	"math"

	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// The backlogs that can limit the write rate.
const (
	StallMemtables = "memtables"
	StallL0        = "l0files"
	StallDebt      = "debt"
)

// WriteController computes the allowed write rate from a measurement of the background backlog.
//
// Each kind of backlog is expressed as a fraction p, from 0 (normal) to 1 (its limit). Writes may
// proceed at (1-p)/p times the rate at which that backlog is being drained. The allowed rate is
// thus very high for small p, equal to the drain rate at p = 0.5, and near zero as p approaches 1.
// As a result, writes settle at the rate that the disk and CPUs can sustain, and they slow down
// gradually rather than stopping when a backlog does not drain.
type WriteController struct {
	MemtableBacklog float64 // fraction of the memtable budget in use, less the bytes that the flush has read
	MemtableFree    float64 // bytes that the memtables can still accept
	FlushRemaining  float64 // bytes that the running flush has yet to read; 0 if none is running
	SinceProgress   float64 // seconds since the flush last reported progress
	FlushRate       float64 // bytes per second

	RunBacklog  float64 // 0 at RunLimits.Slow, 1 at RunLimits.Stop
	DebtBacklog float64 // 0 at DebtSlow or spaceSlow, 1 at DebtStop or spaceStop
	DrainRate   float64 // bytes per second that compactions move out of L0
}

// Rate returns the allowed write rate in bytes per second and the backlog that determines it. The
// rate is infinite if there is no backlog.
func (p WriteController) Rate() (limit float64, cause string) {
	limit = math.Inf(1)
	for _, c := range []struct {
		cause string
		rate  float64
	}{
		{StallMemtables, p.memtableRate()},
		{StallL0, p.DrainRate * rateFactor(p.RunBacklog)},
		{StallDebt, p.DrainRate * rateFactor(p.DebtBacklog)},
	} {
		if c.rate < limit {
			limit, cause = c.rate, c.cause
		}
	}
	return limit, cause
}

// memtableRate returns the write rate allowed by the memtable backlog. The rate is also low enough
// that the free memtable space lasts until the running flush ends.
func (p WriteController) memtableRate() float64 {
	if p.FlushRemaining <= 0 {
		return math.Inf(1)
	}
	flushSeconds := p.FlushRemaining/p.FlushRate + p.SinceProgress
	return min(p.FlushRate*rateFactor(p.MemtableBacklog), p.MemtableFree/flushSeconds)
}

// rateFactor returns (1-p)/p, but at least about 1/50. It never stops writes entirely. If
// compactions keep failing, the engine stops writes by returning the error.
func rateFactor(p float64) float64 {
	if p <= 0 {
		return math.Inf(1)
	}
	const maxBacklog = 0.98
	p = min(p, maxBacklog)
	return (1 - p) / p
}

// RunLimits holds the number of sorted runs at which writes begin to slow down, and the number that
// should never be reached. The leveled policy counts only L0 tables. The tiered policy keeps older
// runs in the lower levels and counts those too.
type RunLimits struct {
	Slow, Stop int64
	AllLevels  bool // also count each non-empty level below L0
}

// Count returns the number of sorted runs in v that count toward the limits.
func (l RunLimits) Count(v *manifest.Version) int64 {
	n := int64(len(v.Levels[0]))
	for _, tables := range v.Levels[1:] {
		if l.AllLevels && len(tables) > 0 {
			n++
		}
	}
	return n
}

// DebtSlow and DebtStop are the corresponding thresholds for the compaction debt of the leveled
// policy, in multiples of the flush size. The tiered policy always has a large debt, so it uses
// space amplification instead.
const (
	DebtSlow = 24
	DebtStop = 96
)

// spaceSlow and spaceStop are the thresholds for the tiered policy, as the ratio of the total
// size to the size of the last level. spaceSlow is the highest ratio that Tiered reaches in normal
// operation. The ratio is ignored while the last level is smaller than spaceMinFlushes flushes.
const (
	spaceSlow, spaceStop = 1.6, 2.2
	spaceMinFlushes      = 8
)

// SpaceBacklog maps the ratio of total to last from [spaceSlow, spaceStop] to [0, 1]. flush is the
// flush size. All arguments are in bytes.
func SpaceBacklog(total, last, flush int64) float64 {
	if last < spaceMinFlushes*flush {
		return 0
	}
	return Fraction(float64(total)/float64(last), spaceSlow, spaceStop)
}

// TreeBytes returns the total size of the tables in v and the size of the bottommost level.
func TreeBytes(v *manifest.Version) (total, last int64) {
	for _, tables := range v.Levels {
		last = 0
		for _, t := range tables {
			last += int64(t.Size)
		}
		total += last
	}
	return total, last
}

// Fraction maps x linearly from [from, to] to [0, 1], clamping the result.
func Fraction(x, from, to float64) float64 {
	return max(0, min(1, (x-from)/(to-from)))
}

// Backlog returns WriteController.RunBacklog for v, plus the given fraction of a new table.
func (l RunLimits) Backlog(v *manifest.Version, flushProgress float64) float64 {
	return Fraction(float64(l.Count(v))+flushProgress, float64(l.Slow), float64(l.Stop))
}
