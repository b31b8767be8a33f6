package engine

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/sstable"
)

// lineage lists the other files that may hold the same writes as a table.
//
// A repair without a manifest merges all files that it finds. Two copies of a put are harmless,
// but a merge operand would be applied twice if one copy has been folded into another entry. The
// tables of a family with a merge operator therefore store their lineage in a property.
type lineage struct {
	firstSeq   uint64   // the first write of a flush, or 0 for any other table
	flushedSeq uint64   // the family's writes up to this sequence number are in tables
	inputs     []uint64 // the tables that the compaction read, ascending
	obsolete   []uint64 // the tables that were no longer live, but not yet deleted; ascending
}

// propertyLineage holds uvarints: firstSeq, flushedSeq, and then for each list its length and the
// differences between its numbers.
const propertyLineage = "cambium.lineage"

func (l lineage) encode() string {
	b := binary.AppendUvarint(binary.AppendUvarint(nil, l.firstSeq), l.flushedSeq)
	for _, list := range [...][]uint64{l.inputs, l.obsolete} {
		b = binary.AppendUvarint(b, uint64(len(list)))
		last := uint64(0)
		for _, num := range list {
			b, last = binary.AppendUvarint(b, num-last), num
		}
	}
	return string(b)
}

// lineageOf returns the lineage of a table, or the zero value if it has none.
func lineageOf(p sstable.Properties) (l lineage) {
	b := []byte(p.User[propertyLineage])
	next := func() uint64 {
		x, n := binary.Uvarint(b)
		if n <= 0 {
			n = len(b)
		}
		b = b[n:]
		return x
	}
	l.firstSeq = next()
	l.flushedSeq = next()
	for _, list := range [...]*[]uint64{&l.inputs, &l.obsolete} {
		last := uint64(0)
		for n := next(); n > 0 && len(b) > 0; n-- {
			last += next()
			*list = append(*list, last)
		}
	}
	return l
}

// recordLineage makes the tables that env writes store their lineage, if they can fold operands.
// l has the sequence numbers of a flush, and inputs are the tables of a compaction.
func (db *DB) recordLineage(env *compaction.Env, l lineage, inputs []compaction.Input) {
	if env.Merger == nil {
		return
	}
	db.mu.Lock()
	l.flushedSeq = max(l.flushedSeq, db.flushedSeq)
	db.mu.Unlock()
	for _, in := range inputs {
		for _, t := range in.Tables {
			l.inputs = append(l.inputs, t.Num)
		}
	}
	slices.Sort(l.inputs)
	l.obsolete = db.obsolete.undeletedTables()
	options := env.WriterOptions
	env.WriterOptions = func(level int) sstable.WriterOptions {
		o := options(level)
		o.UserProperties = map[string]string{propertyLineage: l.encode()}
		return o
	}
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
		for _, num := range t.lineage.obsolete {
			obsolete[num] = true
		}
	}
	gone := func(num uint64) bool { return present[num] == nil || obsolete[num] }
	newestFirst := slices.Backward(slices.Sorted(maps.Keys(present)))
	inputsOfLater := map[uint64]bool{}
	for _, num := range newestFirst {
		inputs := present[num].lineage.inputs
		committed := present[num].inTree || inputsOfLater[num] || slices.ContainsFunc(inputs, gone)
		for _, input := range inputs {
			inputsOfLater[input], obsolete[input] = true, obsolete[input] || committed
		}
	}
	flushed := r.flushPoints(nil)
	for num, t := range present { // a second pass, since one output can show that its siblings are complete
		redundant[num] = len(t.lineage.inputs) > 0 && !slices.ContainsFunc(t.lineage.inputs, gone)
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
		case t.lineage.firstSeq == 0:
		case start != 0 && start <= t.lineage.flushedSeq && !t.inTree:
			repeated[t] = true
			r.setAside(t.name())
		default:
			laterStart[t.family] = t.lineage.firstSeq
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
		p.seq = max(p.seq, t.lineage.flushedSeq)
		merges := t.family.settings.mergeText != "" || t.family.lacksOperator.Load()
		zeroedSeqs := t.foreign && t.SmallestSeq == 0 && inWAL[t.family.meta.ID]
		if (t.noLineage && merges) || zeroedSeqs {
			p.tableNum = max(p.tableNum, t.Num)
		}
		points[t.family] = p
	}
	return points
}
