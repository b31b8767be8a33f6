package engine

import (
	"fmt"

	"github.com/cambiumdb/cambium/internal/batch"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/wal"
)

// readBacklog returns the records of CAMBIUM-BACKLOG that belong to WAL segments from minLog on.
// They include the unsynced writes that a killed process had not written to the WAL yet.
//
// RocksDB ignores the file, and so recovers a shorter prefix of the commit order. The records are
// void once it has written to the database.
func (db *DB) readBacklog(minLog uint64, lastWriterWasEngine bool) (live []wal.BacklogRecord, _ error) {
	records, err := wal.ReadBacklog(db.fs, filename.Path(db.dir, filename.Backlog, 0))
	for _, rec := range records {
		// The segment may not exist yet. A later WAL must not take its number, and with it the
		// records.
		db.set.MarkFileNumUsed(rec.Segment)
		if lastWriterWasEngine && rec.Segment >= minLog {
			live = append(live, rec)
		}
	}
	return live, err
}

// continuation returns the records of the segments before nextLog that continue the commit order
// after the write lastSeq, up to the first gap.
func continuation(records []wal.BacklogRecord, lastSeq, nextLog uint64) (next []wal.BacklogRecord) {
	for _, rec := range records {
		if seq, count, _ := batch.Header(rec.Data); count > 0 && seq == lastSeq+1 && rec.Segment < nextLog {
			next, lastSeq = append(next, rec), lastSeq+uint64(count)
		}
	}
	return next
}

// replayBacklog applies the records that continue the WAL, and belong to segments before nextLog.
func (r *walReplayer) replayBacklog(nextLog uint64) error {
	next := continuation(r.backlog, r.logSeq, nextLog)
	if len(next) == 0 {
		return nil
	}
	// A background write can end inside a record. That is no loss if the backlog has the record.
	if n := len(r.db.droppedTails); r.torn != nil && r.db.droppedTails[n-1].IntactRecords == 0 {
		r.db.droppedTails = r.db.droppedTails[:n-1]
	}
	for _, rec := range next {
		r.lastSeqByLog[rec.Segment] = r.logSeq // marks the segment as this engine's
		if err := r.replayRecord(rec.Segment, rec.Data); err != nil {
			return fmt.Errorf("replay %s: %w", filename.Base(filename.Backlog, 0), err)
		}
	}
	return nil
}
