package compaction

import (
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/sstable"
)

// The rule for reclaiming space.
//
// A plan's benefit is the space that it frees, and its cost is the bytes that it writes. A plan is
// worthwhile if its benefit exceeds its cost. While a family has more garbage than its policy
// tolerates, a quarter of the cost is enough. That selects tables from a fifth of garbage.
//
// Some garbage is likely to go away at no extra cost, so it counts only a little until it reaches
// GarbageAge. Overwrites drive the policy's compactions, which drop the old values anyway. And a
// table whose other values are about to expire will be cheaper to reclaim afterwards. But once
// half of a family is garbage, a table that is half overwritten is worthwhile at any age.
//
// The survey finds dead values in blob files too. Once a compaction has dropped their entries, the
// manifest counts them as garbage, and PickBlobGC weighs copying the other values of their files.
// That garbage has no age, so it counts as young until it exceeds toleratedInBlobs.
//
// Reclamation terminates even if an estimate is wrong. Each plan either drops a sampled entry that
// is known to be garbage, moves data to a deeper level, or sets TableStats.Compacted.
const (
	// GarbageAge is the time after which all garbage counts in full.
	GarbageAge = 3 * time.Minute
	// Younger garbage is divided by one of these, depending on SurveyEnv.HeavyWrites. A table is
	// then worthwhile from about 45 % and 80 % of garbage.
	lightDiscount, heavyDiscount = 3, 16
	// MaxCostPerByte is the most that reclamation writes for each byte that it frees.
	MaxCostPerByte = 4
	// toleratedInBlobs replaces the policy's tolerance for blob files. It is higher than that of
	// leveled tables, because no other compaction drops this garbage at no extra cost.
	toleratedInBlobs = 1.0 / 4
	// minL0PurgeBytes leaves small L0 tables to a merge, which also reduces the number of runs.
	minL0PurgeBytes = 1 << 20
)

// estimate describes the effect of compacting one table. All sizes are in bytes.
type estimate struct {
	dead     int64 // benefit of dropping the entries that no reader sees, with their blob values
	deferred int64 // further overwritten bytes, which are too young to count
	live     int64 // size of the other entries
	slack    int64 // the part of live that goes away in the last level: tombstones, operands, encoding
	reason   string
}

// Garbage holds the estimates for the tables of a column family. It is immutable. A nil Garbage is
// empty.
type Garbage struct {
	Bytes       int64 // total benefit
	costPerByte int64 // the most that a plan may write for each byte of benefit
	tables      map[uint64]estimate
}

// Garbage returns the estimates that follow from the last Update. tolerated is the share of the
// tables that may be garbage before reclamation becomes more eager.
func (s *Survey) Garbage(env *SurveyEnv, tolerated float64) *Garbage {
	g := &Garbage{costPerByte: 1, tables: make(map[uint64]estimate)}
	var total, visited, waste int64
	for _, tables := range env.Version.Levels {
		total += totalBytes(tables)
		for _, t := range tables {
			if st := s.tables[t.Num]; st != nil {
				if st.lastSeq > 0 {
					visited += int64(t.Size)
				}
				if e := env.estimate(t, st.samples); e.dead+e.slack > 0 {
					g.tables[t.Num] = e
					g.Bytes += e.dead + e.slack
					waste += e.dead + e.slack + e.deferred
				}
			}
		}
	}
	if env.Seed != 0 && visited > 0 { // extrapolate from the visited tables
		waste = int64(float64(waste) * float64(total) / float64(visited))
	}
	blobs, _ := Reclaimed(nil).sum(env.Version)
	if 2*waste > total+int64(blobs) { // waiting for the policy would multiply the disk use
		for num, e := range g.tables {
			e.dead += e.deferred / MaxCostPerByte
			g.tables[num] = e
		}
	}
	if float64(waste) > tolerated*float64(total) { // see toleratedInBlobs for blob files
		g.costPerByte = MaxCostPerByte
	}
	return g
}

// deadIn estimates the bytes of t itself that a purge would drop. estimate.dead includes values in
// blob files, so the result is limited to the part of t that is not live.
func (g *Garbage) deadIn(t *manifest.Table) uint64 {
	if g == nil {
		return 0
	}
	e := g.tables[t.Num]
	return uint64(max(0, min(e.dead, int64(t.Size)-e.live)))
}

func (env *SurveyEnv) estimate(t *manifest.Table, samples []sample) (e estimate) {
	size := int64(t.Size)
	switch {
	case t.MarkedForCompaction:
		return estimate{live: size, slack: size, reason: reasonMarked}
	case env.allExpired(t):
		return estimate{dead: size, reason: reasonExpired}
	}
	discount := int64(lightDiscount)
	if env.HeavyWrites {
		discount = heavyDiscount
	}
	var deleted, replaced, expired, expiring, tombstones, sampled int64
	for i := range samples {
		s := &samples[i]
		if !s.inBlob {
			sampled += s.weight
		}
		switch hidden := s.hiddenBy > 0 && (!s.unflushed || s.hiddenBy <= env.FlushedSeq); {
		case s.expiry > 0 && s.expiry <= env.NowMillis:
			expired += s.weight
		case hidden && !s.replaced:
			deleted += s.weight
		case hidden && s.hiddenBy < env.RecentSeq:
			replaced += s.weight
		case hidden:
			replaced += s.weight / discount
			e.deferred += s.weight - s.weight/discount
		case s.inBlob:
		case isTombstone(s.key):
			tombstones += s.weight
		default:
			e.live += s.weight
			e.slack += env.slackOf(s)
			if s.expiry > 0 && s.expiry <= env.NowMillis+uint64(GarbageAge.Milliseconds()) {
				expiring += s.weight
			}
		}
	}
	if 2*expiring > e.live {
		expired /= heavyDiscount
	}
	if t.Stats.RangeDeletes > 0 && samples != nil {
		tombstones += size - sampled
	}
	e.dead = deleted + replaced + expired
	e.live += tombstones
	e.slack += tombstones
	if t.Stats.Compacted || stripeOf(env.Snapshots, t.LargestSeq) > 0 {
		e.slack = 0
	}
	switch benefit := e.dead + e.slack; {
	case 2*expired >= benefit:
		e.reason = reasonExpired
	case 2*(deleted+tombstones) >= benefit:
		e.reason = reasonTombstones
	default:
		e.reason = reasonSpace
	}
	return e
}

// slackOf returns the slack of a live sample. It assumes that merge operands fold into nothing.
func (env *SurveyEnv) slackOf(s *sample) int64 {
	switch {
	case s.key.Seq() >= env.RecentSeq:
		return 0
	case s.key.Kind() == ikey.KindMerge:
		return s.weight
	}
	return int64(s.shrink * float32(s.weight))
}

// Pick returns the worthwhile plan with the highest benefit for its cost, or nil if there is none.
// A plan either purges a table (see Purge), or merges it into the next level that it overlaps. Pick
// is pure. v may be newer than the version that g describes.
func (g *Garbage) Pick(v *manifest.Version, busy *Reservations) (best *Plan) {
	if g == nil || len(g.tables) == 0 {
		return nil
	}
	bestRatio := 1 / float64(g.costPerByte)
	better := func(benefit, cost int64) bool { return float64(benefit)/float64(cost+1) > bestRatio }
	consider := func(plan *Plan) {
		if benefit, cost := g.weigh(plan); better(benefit, cost) && busy.canReserve(plan) {
			best = plan
			bestRatio = float64(benefit) / float64(cost+1)
		}
	}
	for level, tables := range v.Levels {
		for i, t := range tables {
			e := g.tables[t.Num]
			if !better(e.dead+e.slack, e.live-e.slack) || busy.isReserved(level, t) {
				continue
			}
			if level > 0 || mayPurgeInL0(v, t) {
				consider(planPurge(v, level, i, e.reason))
			}
			// Below L0, a merge would copy the entries that newer tables hide.
			if level == 0 || (level < bottom && e.slack > 0) {
				consider(planPushDown(v, level, i, e.reason))
			}
		}
	}
	return best
}

// mayPurgeInL0 reports whether t is large enough for a purge, and would keep its place in L0 with a
// narrower range of sequence numbers.
func mayPurgeInL0(v *manifest.Version, t *manifest.Table) bool {
	return t.Size >= minL0PurgeBytes && !slices.ContainsFunc(v.Levels[0], func(o *manifest.Table) bool {
		return o != t && o.SmallestSeq <= t.LargestSeq && t.SmallestSeq <= o.LargestSeq
	})
}

// weigh returns the benefit and the cost of plan. Slack counts once a table is on its way down.
func (g *Garbage) weigh(plan *Plan) (benefit, cost int64) {
	for _, in := range plan.Inputs {
		for _, t := range in.Tables {
			e, ok := g.tables[t.Num]
			if !ok {
				e.live = int64(t.Size)
			}
			if in.Level == plan.Output && in.Level < bottom {
				e.slack = 0
			}
			benefit += e.dead + e.slack
			cost += e.live - e.slack
		}
	}
	return benefit, cost
}

// planPushDown returns a plan that merges table i of level into the first deeper level that
// overlaps it, or else into the last level.
func planPushDown(v *manifest.Version, level, i int, reason string) *Plan {
	tables := overlappingIn(v, level, rangeOf(v.Levels[level][i]))
	output := min(bottom, deepestFreeLevel(v, level, rangeOfAll(tables))+1)
	plan := newPlan(v, Input{level, tables}, output, reason)
	// Neighbors may join unless the skipped levels have tables under them.
	if level > 0 && len(plan.Inputs) > 1 {
		neighbors := overlappingIn(v, level, rangeOfAll(tables).union(rangeOfAll(plan.Inputs[1].Tables)))
		if deepestFreeLevel(v, level, rangeOfAll(neighbors)) < output-1 {
			return plan
		}
		first, end := cleanCut(v.Levels[level], i, i+1)
		expandInputs(v, plan, level, first, end, 4*plan.Bytes())
	}
	return plan
}

// propertyCompacted is present in the tables for which TableStats.Compacted is true.
const propertyCompacted = "cambium.compacted"

// IsCompacted returns TableStats.Compacted for a table with the given properties.
func IsCompacted(p sstable.Properties) bool { return p.User[propertyCompacted] != "" }
