package engine

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/lineage"
	"github.com/cambiumdb/cambium/sstable"
)

// recordLineage makes the tables that env writes store their lineage, if they can fold operands.
// l has the sequence numbers of a flush, and inputs are the tables of a compaction.
func (db *DB) recordLineage(env *compaction.Env, l lineage.Lineage, inputs []compaction.Input) {
	if env.Merger == nil {
		return
	}
	db.mu.Lock()
	l.FlushedSeq = max(l.FlushedSeq, db.flushedSeq)
	db.mu.Unlock()
	for _, in := range inputs {
		for _, t := range in.Tables {
			l.Inputs = append(l.Inputs, t.Num)
		}
	}
	slices.Sort(l.Inputs)
	l.Obsolete = db.obsolete.undeletedTables()
	options := env.WriterOptions
	env.WriterOptions = func(level int) sstable.WriterOptions {
		o := options(level)
		o.UserProperties = map[string]string{lineage.Property: l.Encode()}
		return o
	}
}

// maxInfoLogBytes limits the part of one of RocksDB's LOG files that a repair reads.
const maxInfoLogBytes = 256 << 20

// readLoggedLineages completes the lineages of RocksDB's tables from the events in its LOG files.
func (r *repairer) readLoggedLineages() error {
	history := lineage.NewHistory()
	// A crash lets RocksDB reuse a file number, so later files take precedence.
	old := slices.DeleteFunc(slices.Clone(r.dir.Names), func(name string) bool { return !strings.HasPrefix(name, "LOG.old.") })
	for _, name := range append(old, filename.Base(filename.InfoLog, 0)) {
		text, err := vfs.ReadFile(r.db.fs, filename.Join(r.db.dir, name), maxInfoLogBytes)
		if err != nil && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		history.Read(string(text))
	}
	inputs := history.Inputs
	// If an input was itself the output of a compaction, the inputs of that compaction are
	// obsolete. Only the first table that descends from them lists them.
	seen := map[uint64]bool{}
	for _, t := range r.tables {
		if !t.foreign {
			continue
		}
		logged := false
		t.lineage.Inputs, logged = inputs[t.Num]
		t.unknownInputs = t.unknownInputs && !(logged && history.HasOpen)
		var visit func(nums []uint64)
		visit = func(nums []uint64) {
			for _, num := range nums {
				if !seen[num] {
					seen[num] = true
					t.lineage.Obsolete = append(t.lineage.Obsolete, inputs[num]...)
					visit(inputs[num])
				}
			}
		}
		visit(t.lineage.Inputs)
	}
	return nil
}

// dropSupersededTables uses the lineages to leave only one copy of each write in r.tables. It keeps
// either the inputs of a compaction or its outputs. A crash may have interrupted the compaction, so
// it keeps the outputs only if the compaction provably committed. That is the case if an input is
// missing or obsolete, or if an output is in the tree or is the input of a later compaction.
//
// firstLogged is the first sequence number in the WAL. The output of an unfinished flush is dropped
// if the WAL still has all of its writes.
func (r *repairer) dropSupersededTables(firstLogged uint64) {
	r.dropRepeatedFlushes()
	present, obsolete, redundant := map[uint64]*repairTable{}, map[uint64]bool{}, map[uint64]bool{}
	for _, t := range r.tables {
		present[t.Num] = t
		for _, num := range t.lineage.Obsolete {
			obsolete[num] = true
		}
	}
	gone := func(num uint64) bool { return present[num] == nil || obsolete[num] }
	newestFirst := slices.Backward(slices.Sorted(maps.Keys(present)))
	inputsOfLater := map[uint64]bool{}
	for _, num := range newestFirst {
		inputs := present[num].lineage.Inputs
		committed := present[num].inTree || inputsOfLater[num] || slices.ContainsFunc(inputs, gone)
		for _, input := range inputs {
			inputsOfLater[input], obsolete[input] = true, obsolete[input] || committed
		}
	}
	flushed := r.flushPoints(nil)
	for num, t := range present { // a second pass, since one output can show that its siblings are complete
		redundant[num] = len(t.lineage.Inputs) > 0 && !slices.ContainsFunc(t.lineage.Inputs, gone)
		if t.noLineage {
			p := flushed[t.family]
			unfinishedFlush := p.tableNum > 0 && t.SmallestSeq > p.seq && t.SmallestSeq >= firstLogged
			redundant[num] = unfinishedFlush ||
				slices.ContainsFunc(r.tables, func(older *repairTable) bool { return !obsolete[older.Num] && t.mayHaveFolded(older) })
		}
	}
	r.tables = slices.DeleteFunc(r.tables, func(t *repairTable) bool {
		superseded := obsolete[t.Num] || redundant[t.Num]
		if superseded {
			r.setAside(t.name())
		}
		if superseded && !r.guessing { // its replacement may be missing
			r.addRange(t.family, t.Smallest.User, t.Order.End(t.Largest), t.name(), lostPlace)
		}
		return superseded
	})
}

// dropRepeatedFlushes removes the outputs of flushes that were never installed, as far as a later
// flush shows that. The later one has taken the same writes from the WAL again.
func (r *repairer) dropRepeatedFlushes() {
	newestFirst := slices.SortedFunc(slices.Values(r.tables), func(a, b *repairTable) int { return cmp.Compare(b.Num, a.Num) })
	laterStart, repeated := map[*Family]uint64{}, map[*repairTable]bool{}
	for _, t := range newestFirst {
		switch start := laterStart[t.family]; {
		case t.lineage.FirstSeq == 0:
		case start != 0 && start <= t.lineage.FlushedSeq && !t.inTree:
			repeated[t] = true
			r.setAside(t.name())
		default:
			laterStart[t.family] = t.lineage.FirstSeq
		}
	}
	r.tables = slices.DeleteFunc(r.tables, func(t *repairTable) bool { return repeated[t] })
}

// mayHaveFolded reports whether a compaction could have folded operands of older into t.
func (t *repairTable) mayHaveFolded(older *repairTable) bool {
	return older.family == t.family && older.hasOperands && older.Num < t.Num && older.Overlaps(t.Smallest.User, t.Largest.User)
}

// checkUnknownInputs returns ErrUnsupported if one of RocksDB's tables may include the operands of
// another table. The files look the same whether that other table is live or is an obsolete input,
// so a repair could only guess between losing the operands and applying them twice.
func (r *repairer) checkUnknownInputs() error {
	byFamily := r.tablesByFamily()
	for _, t := range r.tables {
		if !t.unknownInputs || r.opts.AssumeCleanClose {
			continue
		}
		for _, older := range byFamily[t.family] {
			// A value hides the operands before it, unless it has lost its sequence number.
			repeats := t.SmallestSeq == 0 || (t.hasOperands && t.LargestSeq >= older.SmallestSeq)
			if repeats && !(t.inTree && older.inTree) && t.mayHaveFolded(older) {
				return errorf(ErrUnsupported, "%s may include the merge operands of %s, and no manifest or LOG file shows whether it does: "+
					"copy RocksDB's LOG files into the directory, or, if RocksDB was closed cleanly, "+
					"set RepairOptions.AssumeCleanClose (kvctl db repair --assume-clean-close)", t.name(), older.name())
			}
		}
	}
	return nil
}

// flushPoint bounds the writes of a family that both its tables and the WAL may have.
type flushPoint struct {
	seq uint64 // the tables have the writes up to this sequence number
	// tableNum is the newest table that does not show which writes it has. It may have those of any
	// WAL segment that had ended before it was created.
	tableNum uint64
}

// flushPoints returns the flushPoint of each family that has a merge operator. inWAL has the IDs of
// the families with operands in the WAL.
func (r *repairer) flushPoints(inWAL map[uint32]bool) map[*Family]flushPoint {
	points := map[*Family]flushPoint{}
	for _, t := range r.tables {
		p := points[t.family]
		p.seq = max(p.seq, t.lineage.FlushedSeq)
		merges := t.family.settings.mergeText != "" || t.family.lacksOperator.Load()
		zeroedSeqs := t.foreign && t.SmallestSeq == 0 && inWAL[t.family.meta.ID]
		if (t.noLineage && merges) || zeroedSeqs {
			p.tableNum = max(p.tableNum, t.Num)
		}
		points[t.family] = p
	}
	return points
}
