package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
	"github.com/cambiumdb/cambium/wal"
)

// checkWAL replays the WAL of r.tree as Open does, and discards the result.
func (r *repairer) checkWAL() error {
	db := r.db
	if err := db.checkWAL(r.dir, true); err != nil || r.tree.Set == nil {
		return err
	}
	tails, err := db.trialReplay(r.dir.Names, r.closed)
	if err != nil {
		return err
	}
	return recordsAfterDamage(tails)
}

// recordsAfterDamage returns the first error from DroppedTail.Err.
func recordsAfterDamage(tails []DroppedTail) error {
	for _, t := range tails {
		if err := t.Err(); err != nil {
			return err
		}
	}
	return nil
}

// walSalvager flushes the readable records of the WAL. It follows their sequence numbers to tell
// whether damage has hit any writes, or only padding.
type walSalvager struct {
	r       *repairer
	adapter batchAdapter
	mem     *memtableGroup
	backlog []wal.BacklogRecord
	baseSeq uint64 // see seqBeforeWAL
	flushed map[*Family]flushPoint
	nextLog uint64           // the number of the segment after the current one, or math.MaxUint64
	skipped map[*Family]bool // flushed has made addRecord skip a write
	nextSeq uint64           // the sequence number that the next record must have; 0 before the first
	gap     string           // the segment with damage since the last intact record, or empty
	lost    string           // the first segment in which writes may be missing, or empty
}

// salvageWAL flushes the WAL to tables, so that the repaired database has none. damage is the
// result of checkWAL.
func (r *repairer) salvageWAL(damage error) error {
	logs, err := r.liveLogs()
	if err != nil {
		return err
	}
	set := r.db.set
	w := &walSalvager{r: r, adapter: batchAdapter{db: r.db, writable: true}, mem: &memtableGroup{}, nextLog: math.MaxUint64}
	defer func() { w.mem.Unref() }()
	if err := w.readBacklog(logs); err != nil {
		return err
	}
	hasOperands, err := w.loggedFamilies(logs)
	if err != nil {
		return err
	}
	if r.merging { // otherwise the tree shows which segments are live
		w.flushed, w.skipped = r.flushPoints(hasOperands), map[*Family]bool{}
	}
	if err := r.nameFamiliesOfWAL(slices.Sorted(maps.Keys(hasOperands))); err != nil {
		return err
	}
	if set.LogExists() && !slices.Contains(logs, set.LogNum()) {
		w.lost = filename.Base(filename.Log, set.LogNum())
	}
	for i, num := range logs {
		w.nextLog = slices.Min(append([]uint64{math.MaxUint64}, logs[i+1:]...))
		if err := w.readSegment(num); err != nil {
			return fmt.Errorf("read %s: %w", filename.Base(filename.Log, num), err)
		}
		// The backlog can continue any segment, not only the last. A failed Open leaves a later
		// segment that does not have the backlog's records.
		if err := w.addBacklog(math.MaxUint64); err != nil {
			return err
		}
	}
	if last := r.closed.Log; last != 0 && !slices.Contains(logs, last) {
		w.gap = filename.Base(filename.Log, last)
	}
	if damage != nil {
		r.problem(damage)
		if file := cmp.Or(w.lost, w.gap); file != "" && !r.guessing {
			r.addRange(nil, nil, nil, file, lostWrites)
		}
	}
	for _, num := range r.dir.Nums[filename.Log] {
		name := filename.Base(filename.Log, num)
		if r.guessing || (damage != nil && slices.Contains(logs, num)) {
			r.setAside(name)
		}
	}
	r.setAside(filename.Base(filename.Backlog, 0)) // some of its records may not continue the WAL
	r.tree.State[0].LogNum, r.closed = nil, sidecar.CloseRecord{}
	r.lastSeq = max(r.lastSeq, max(w.nextSeq, 1)-1)
	return w.flush()
}

// liveLogs returns the WAL segments to salvage, oldest first.
//
// Without a reliable log number, segments that were flushed and kept for recycling look live.
// Applying all writes from some point on again is harmless, except for merge operands, which
// addRecord skips. Applying them with a gap would bring back old values, so liveLogs leaves out a
// segment that the later ones do not continue.
func (r *repairer) liveLogs() ([]uint64, error) {
	first := max(r.db.set.LogNum(), r.db.set.MinLogToKeep())
	logs := slices.DeleteFunc(slices.Clone(r.dir.Nums[filename.Log]), func(num uint64) bool { return num < first })
	for i := len(logs) - 1; i > 0 && r.guessing; i-- {
		rec, err := r.readFirstRecord(logs[i])
		if err != nil {
			return nil, err
		}
		// If no table is newer than the gap, a live segment has been lost instead.
		h, ok := batch.ParseLogHeader(logData(rec))
		if ok && h.PrevLog != logs[i-1] && r.dir.Newest(filename.Table) > max(h.PrevLog, logs[i-1]) {
			return logs[i:], nil
		}
	}
	return logs, nil
}

// firstLoggedSeq returns the sequence number at which the live WAL starts, or math.MaxUint64.
func (r *repairer) firstLoggedSeq() (uint64, error) {
	logs, err := r.liveLogs()
	if err != nil || len(logs) == 0 {
		return math.MaxUint64, err
	}
	rec, err := r.readFirstRecord(logs[0])
	if seq, _, ok := batch.Header(rec); ok {
		return seq, err
	}
	return math.MaxUint64, err
}

// readFirstRecord returns the first intact record of a segment, or nil.
func (r *repairer) readFirstRecord(num uint64) ([]byte, error) {
	rd, err := wal.OpenReader(r.db.fs, filename.Path(r.db.dir, filename.Log, num), num)
	if err != nil {
		return nil, err
	}
	defer rd.Close()
	rec, _, err := rd.NextIntact()
	if err == io.EOF {
		return nil, nil
	}
	return slices.Clone(rec), err
}

func (w *walSalvager) readSegment(num uint64) error {
	db, name := w.r.db, filename.Base(filename.Log, num)
	rd, err := wal.OpenReader(db.fs, filename.Path(db.dir, filename.Log, num), num)
	if err != nil {
		return err
	}
	defer rd.Close()
	for w.r.ctx.Err() == nil {
		rec, skipped, err := rd.NextIntact()
		if closed := w.r.closed; err == io.EOF && num == closed.Log {
			skipped = rd.End() < int64(closed.LogBytes)
		}
		if skipped || (err == io.EOF && rd.End() == 0) {
			w.gap = cmp.Or(w.gap, name)
		}
		if err == io.EOF && skipped && !w.r.opts.DryRun {
			return db.tails.mark()
		}
		if err == io.EOF {
			return nil
		}
		if seq, _, ok := batch.Header(rec); ok && skipped && err == nil {
			err = w.addBacklog(seq) // the backlog may have the damaged records
		}
		if err == nil {
			err = w.addRecord(num, rec)
		}
		if err != nil {
			return err
		}
	}
	return w.r.ctx.Err()
}

// readBacklog sets w.backlog to the records that may continue the segments logs.
func (w *walSalvager) readBacklog(logs []uint64) (err error) {
	switch r := w.r; {
	case len(logs) == 0:
		_, err = r.db.readBacklog(math.MaxUint64, true) // reserves the numbers of its segments
		return err
	case r.tree.Set == nil: // RocksDB would have started a later segment
		w.backlog, err = r.db.readBacklog(logs[len(logs)-1], true)
	default:
		w.backlog, err = r.db.readBacklog(logs[0], r.db.set.LogExists())
	}
	w.baseSeq = seqBeforeWAL(w.backlog, logs[0], w.r.lastSeq)
	return err
}

// loggedFamilies returns the IDs of the families that the readable records write to, and for each
// whether it has merge operands among them.
func (w *walSalvager) loggedFamilies(logs []uint64) (hasOperands map[uint32]bool, _ error) {
	hasOperands = map[uint32]bool{}
	add := func(rec []byte) {
		rd, err := batch.NewReader(rec)
		if err != nil {
			return // addRecord reports the damage
		}
		for op, ok, _ := rd.Next(); ok; op, ok, _ = rd.Next() {
			hasOperands[op.Family] = hasOperands[op.Family] || op.Kind == ikey.KindMerge
		}
	}
	for _, num := range logs {
		rd, err := wal.OpenReader(w.r.db.fs, filename.Path(w.r.db.dir, filename.Log, num), num)
		if err != nil {
			return nil, err
		}
		var rec []byte
		for rec, _, err = rd.NextIntact(); err == nil; rec, _, err = rd.NextIntact() {
			add(rec)
		}
		rd.Close()
		if err != io.EOF {
			return nil, fmt.Errorf("read %s: %w", filename.Base(filename.Log, num), err)
		}
	}
	for _, rec := range w.backlog {
		add(rec.Data)
	}
	return hasOperands, nil
}

// addBacklog adds the records that continue the WAL before the write endSeq, and belong to the
// current segment or an earlier one.
func (w *walSalvager) addBacklog(endSeq uint64) error {
	lastSeq := w.baseSeq
	if w.nextSeq > 0 {
		lastSeq = w.nextSeq - 1
	}
	for _, rec := range continuation(w.backlog, lastSeq, endSeq, w.nextLog) {
		if err := w.addRecord(rec.Segment, rec.Data); err != nil {
			return err
		}
	}
	return nil
}

// addRecord applies one record of segment num.
func (w *walSalvager) addRecord(num uint64, rec []byte) error {
	name := filename.Base(filename.Log, num)
	seq, count, ok := batch.Header(rec)
	if !ok || seq < w.nextSeq { // part of a value, rather than a record
		w.gap = cmp.Or(w.gap, name)
		return nil
	}
	_, err := w.adapter.adapt(rec)
	if errors.Is(classify(err), ErrUnsupported) {
		return err
	}
	if err != nil {
		w.gap = cmp.Or(w.gap, name)
		return nil
	}
	// An ingest mark skips sequence numbers, and no record precedes the first one.
	_, skips := batch.ParseIngestMark(logData(rec))
	if skips = skips || w.nextSeq == 0; seq != w.nextSeq && (!skips || w.gap != "") {
		w.lost = cmp.Or(w.lost, w.gap, name)
	}
	w.nextSeq, w.gap = seq+uint64(count), ""
	err = w.mem.addBatch(rec, seq, func(family uint32) (*memTable, error) {
		f, err := w.r.familyWithID(family, "", "")
		if f == nil {
			return nil, err
		}
		if p := w.flushed[f]; seq <= p.seq || w.nextLog < p.tableNum {
			if !w.r.guessing && !w.skipped[f] { // a table with some of these writes may be missing
				w.r.addRange(f, nil, nil, name, lostPlace)
			}
			w.skipped[f] = true
			return nil, nil
		}
		return w.r.db.replayTarget(w.mem, family, num)
	})
	if err != nil || w.mem.Bytes() < w.r.db.budget.flushBytes() {
		return err
	}
	return w.flush()
}

// flush writes the memtables to L0 tables and starts empty ones.
func (w *walSalvager) flush() error {
	g := w.mem
	w.mem = &memtableGroup{}
	defer g.Unref()
	if err := g.checkOperands(); err != nil {
		return err
	}
	for _, m := range g.members {
		it := m.NewIterator()
		t, err := w.r.writeTable(m.family, it, m.RangeDels().List(), 0)
		it.Close()
		if err != nil {
			return err
		}
		if t != nil {
			w.r.tables = append(w.r.tables, t)
		}
	}
	return nil
}
