package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cambiumdb/cambium/internal/batch"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/sidecar"
	"github.com/cambiumdb/cambium/wal"
)

// checkWAL replays the WAL of r.tree as Open does, and discards the result.
func (r *repairer) checkWAL() error {
	db := r.db
	if err := db.checkWAL(r.dir, true); err != nil || r.tree.Set == nil {
		return err
	}
	tails, err := db.trialReplay(r.dir.names, r.closed)
	if err != nil {
		return err
	}
	return recordsAfterDamage(tails)
}

// recordsAfterDamage returns ErrCorruption if recovery drops intact records.
func recordsAfterDamage(tails []DroppedTail) error {
	for _, t := range tails {
		if t.IntactRecords > 0 {
			return errorf(ErrCorruption, "corruption: %s at %#x: %s, and %d intact records follow", t.File, t.Offset, t.Reason, t.IntactRecords)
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
	nextSeq uint64 // the sequence number that the next record must have; 0 before the first
	gap     string // the segment with damage since the last intact record, or empty
	lost    string // the first segment in which writes may be missing, or empty
}

// salvageWAL flushes the WAL to tables, so that the repaired database has none. damage is the
// result of checkWAL.
func (r *repairer) salvageWAL(damage error) error {
	logs, err := r.liveLogs()
	if err != nil {
		return err
	}
	set := r.db.set
	w := &walSalvager{r: r, adapter: batchAdapter{db: r.db, writable: true}, mem: &memtableGroup{}}
	defer func() { w.mem.Unref() }()
	if set.LogExists() && !slices.Contains(logs, set.LogNum()) {
		w.lost = filename.Base(filename.Log, set.LogNum())
	}
	for _, num := range logs {
		if err := w.readSegment(num); err != nil {
			return fmt.Errorf("read %s: %w", filename.Base(filename.Log, num), err)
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
	for _, num := range r.dir.nums[filename.Log] {
		name := filename.Base(filename.Log, num)
		if r.guessing || (damage != nil && slices.Contains(logs, num)) {
			r.setAside(name)
		}
	}
	r.tree.State[0].LogNum, r.closed = nil, sidecar.CloseRecord{}
	r.lastSeq = max(r.lastSeq, max(w.nextSeq, 1)-1)
	return w.flush()
}

// liveLogs returns the WAL segments to salvage, oldest first.
//
// Without a reliable log number, segments that were flushed and kept for recycling look live.
// Applying all writes from some point on again is harmless, except that it repeats the merge
// operands that a flush has folded. Applying them with a gap would bring back old values, so
// liveLogs leaves out a segment that the later ones do not continue.
func (r *repairer) liveLogs() ([]uint64, error) {
	first := max(r.db.set.LogNum(), r.db.set.MinLogToKeep())
	logs := slices.DeleteFunc(slices.Clone(r.dir.nums[filename.Log]), func(num uint64) bool { return num < first })
	for i := len(logs) - 1; i > 0 && r.guessing; i-- {
		h, ok, err := r.readLogHeader(logs[i])
		if err != nil {
			return nil, err
		}
		// If no table is newer than the gap, a live segment has been lost instead.
		if ok && h.PrevLog != logs[i-1] && r.dir.newest(filename.Table) > max(h.PrevLog, logs[i-1]) {
			return logs[i:], nil
		}
	}
	return logs, nil
}

func (r *repairer) readLogHeader(num uint64) (h batch.LogHeader, ok bool, err error) {
	rd, err := wal.OpenReader(r.db.fs, filename.Path(r.db.dir, filename.Log, num), num)
	if err != nil {
		return h, false, err
	}
	defer rd.Close()
	rec, _, err := rd.NextIntact()
	if err == io.EOF {
		return h, false, nil
	}
	h, ok = batch.ParseLogHeader(logData(rec))
	return h, ok, err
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
		if err == io.EOF {
			return nil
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
		if f, err := w.r.familyWithID(family, "", ""); f == nil {
			return nil, err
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
