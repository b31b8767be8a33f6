package compaction

import "github.com/cambiumdb/cambium/internal/lsm/manifest"

// State holds the facts about one column family from which Pick chooses a compaction.
type State struct {
	Version *manifest.Version
	Busy    *Reservations // may be nil
	Policy  Policy
	Options Options
	Garbage *Garbage // the result of the last survey, or nil
	// Reclaimed describes the garbage in blob files that takes no space anymore.
	Reclaimed Reclaimed
	// MaxRangeDeletes is the limit for PickRangeDeletes.
	MaxRangeDeletes uint64
	// ReadOverhead is the cost of searching L0 so far, in bytes of compaction work.
	ReadOverhead int64
	NowMillis    uint64
	// FlushedSeq is a sequence number up to which no memtable holds or will hold an entry.
	FlushedSeq uint64

	Damage Damage // nil if the database has no damaged file
	// DropTried holds the damaged tables that could not be dropped, if nothing has changed since.
	DropTried map[uint64]bool

	AwaitsRepair   bool // the application may be about to repair a damaged table
	KeepDeadTables bool // tombstones must stay, even if they hide nothing; see Env.ReadDeadTables
	BlobsUnknown   bool // Reclaimed is incomplete, so blob files must not be collected
	DiskBlocked    bool // a due compaction does not fit on the disk
	LeaveToManual  bool // a manual compaction would rewrite the output
	DelaysWrites   bool // the number of sorted runs slows down writes
	BulkWrites     bool // more L0 tables will arrive soon, and no caller waits for compactions
	AfterRestart   bool // no flush has run since the restart, and no caller waits for compactions
}

// choice is the answer of a picker. The zero value leaves the decision to the next one.
type choice struct {
	plan      *Plan
	wait      bool // even without a plan, no less urgent work may start
	postponed bool // like wait, but time alone can end the wait
}

// pickers lists the kinds of work, most urgent first. The first choice wins.
var pickers = []func(*State) choice{
	(*State).dropDamaged,
	(*State).awaitRepair,
	(*State).deleteOnly,
	(*State).urgentBlobGC,
	(*State).excessRangeDeletes,
	(*State).awaitManual,
	(*State).garbageOnItsTurn,
	(*State).byPolicy,
	(*State).garbageIfIdle,
	(*State).blobGC,
	(*State).smallFiles,
	(*State).forReads,
}

// Pick returns the most urgent plan that does not conflict with s.Busy and reads no damaged file,
// or nil. If postponed is true, there is no plan yet, and the caller should ask again later even if
// the tree does not change. Pick is pure.
func Pick(s State) (plan *Plan, postponed bool) {
	if s.Damage != nil {
		s.Busy = s.Busy.Avoiding(s.Damage)
	}
	for _, pick := range pickers {
		if c := pick(&s); c != (choice{}) {
			return c.plan, c.postponed
		}
	}
	return nil, false
}

func (s *State) dropDamaged() choice {
	return choice{plan: s.Damage.PickDrop(s.Version, s.Busy, s.DropTried)}
}

func (s *State) awaitRepair() choice { return choice{postponed: s.AwaitsRepair} }

func (s *State) deleteOnly() choice {
	if s.KeepDeadTables {
		return choice{}
	}
	return choice{plan: PickDeleteOnly(s.Version, s.Busy, s.NowMillis)}
}

func (s *State) urgentBlobGC() choice {
	if !blobGCUrgent(s.Damage.CollectableBlobs(s.Version), s.Reclaimed) {
		return choice{}
	}
	return s.blobGC()
}

// excessRangeDeletes compacts an excess of range tombstones. Any other plan could read all of them,
// so it waits unless this one may never run.
func (s *State) excessRangeDeletes() choice {
	plan, excess := PickRangeDeletes(s.Version, s.Busy, s.MaxRangeDeletes)
	mayBeStuck := s.Damage != nil || s.DiskBlocked
	return choice{plan: plan, wait: excess && !mayBeStuck}
}

func (s *State) awaitManual() choice { return choice{wait: s.LeaveToManual} }

// While the policy has work, but does not delay writes, about one in reclaimTurn compactions may
// reclaim space instead.
const reclaimTurn = 3

func (s *State) garbageOnItsTurn() choice {
	if s.Version.Generation()%reclaimTurn != 0 || s.DelaysWrites {
		return choice{}
	}
	return choice{plan: s.Garbage.Pick(s.Version, s.Busy)}
}

// byPolicy returns the policy's plan. While the leveled policy delays that plan, garbage is
// reclaimed instead.
func (s *State) byPolicy() choice {
	c := choice{plan: s.Policy.Pick(s.Version, s.Busy)}
	l, isLeveled := s.Policy.(*leveled)
	if c.plan == nil || !isLeveled {
		return c
	}
	c = l.reviseL0(s, c.plan)
	if c.plan != nil {
		return c
	}
	if plan := s.Garbage.Pick(s.Version, s.Busy); plan != nil {
		return choice{plan: plan}
	}
	return c
}

// garbageIfIdle reclaims space unless the policy has work that is waiting for tables, which
// reclamation must not keep taking.
func (s *State) garbageIfIdle() choice {
	if s.Policy.Pick(s.Version, (*Reservations)(nil).Avoiding(s.Damage)) != nil {
		return choice{}
	}
	return choice{plan: s.Garbage.Pick(s.Version, s.Busy)}
}

func (s *State) blobGC() choice {
	if s.BlobsUnknown {
		return choice{}
	}
	return choice{plan: PickBlobGC(s.Damage.CollectableBlobs(s.Version), s.Reclaimed, s.Garbage, s.Busy, s.Options)}
}

func (s *State) smallFiles() choice {
	return choice{plan: PickSmallFiles(s.Version, s.Busy, s.Options)}
}

// forReads compacts the L0 of the leveled policy before it has reached its trigger, if searching it
// has already cost more than the compaction would.
func (s *State) forReads() choice {
	l, isLeveled := s.Policy.(*leveled)
	if !isLeveled || len(s.Version.Levels[0]) == 0 || s.ReadOverhead == 0 {
		return choice{}
	}
	shape := l.shapeOf(s.Version)
	plan := l.pickL0(s.Version, &shape)
	if l.costOfL0(s.Version, plan) > s.ReadOverhead || !s.Busy.canReserve(plan) {
		return choice{}
	}
	plan.Reason = ReasonReads
	return choice{plan: plan}
}
