package engine

import (
	"fmt"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/wal"
)

// readBacklog returns the records of CAMBIUM-BACKLOG that belong to WAL segments from minLog on.
// They include the unsynced writes that a killed process had not written to the WAL yet.
//
// RocksDB ignores the file, and so recovers a shorter prefix of the commit order. The records are
// ignored once it has written to the database.
func (db *DB) readBacklog(minLog uint64, lastWriterWasEngine bool) (live []wal.BacklogRecord, _ error) {
	records, err := wal.ReadBacklog(db.fs, filename.Path(db.dir, filename.Backlog, 0))
	for _, rec := range records {
		// The segment may not exist yet. Reserve its number, or a later segment could reuse it and
		// the next recovery would replay these records as part of that segment.
		db.set.MarkFileNumUsed(rec.Segment)
		if lastWriterWasEngine && rec.Segment >= minLog {
			live = append(live, rec)
		}
	}
	if len(records) > 0 && !lastWriterWasEngine {
		db.dropBacklog(records, "RocksDB has written to the database, and may have missed these last writes of a killed process")
	}
	return live, err
}

// seqBeforeWAL returns the sequence number that precedes the WAL, whose first segment is firstLog.
// The segment's header records it, but may not have reached the disk. lastSeq is the manifest's
// value, which can be too high.
func seqBeforeWAL(records []wal.BacklogRecord, firstLog, lastSeq uint64) uint64 {
	afterHeader := wal.Position{Segment: firstLog, Records: 2}
	if len(records) == 0 || records[0].Position != afterHeader {
		return lastSeq
	}
	seq, _, _ := batch.Header(records[0].Data)
	return seq - 1
}

// continuation returns the records of the segments before nextLog that continue the commit order
// after the write lastSeq, up to the first gap or the write endSeq.
func continuation(records []wal.BacklogRecord, lastSeq, endSeq, nextLog uint64) (next []wal.BacklogRecord) {
	for _, rec := range records {
		if seq, count, _ := batch.Header(rec.Data); count > 0 && seq == lastSeq+1 && seq < endSeq && rec.Segment < nextLog {
			next, lastSeq = append(next, rec), lastSeq+uint64(count)
		}
	}
	return next
}

// replayBacklog applies the records that continue the WAL, and belong to segments before nextLog.
func (r *walReplayer) replayBacklog(nextLog uint64) error {
	for _, rec := range continuation(r.backlog, r.logSeq, math.MaxUint64, nextLog) {
		r.lastSeqByLog[rec.Segment] = r.logSeq // marks the segment as this engine's
		if err := r.replayRecord(rec.Segment, rec.Data); err != nil {
			return fmt.Errorf("replay %s: %w", filename.Base(filename.Backlog, 0), err)
		}
	}
	return nil
}

// dropRestOfBacklog reports the records that follow a gap, once replay has ended. A power failure
// can leave them, but so can damage to the file.
func (r *walReplayer) dropRestOfBacklog() {
	rest := slices.DeleteFunc(slices.Clone(r.backlog), func(rec wal.BacklogRecord) bool {
		seq, count, _ := batch.Header(rec.Data)
		return count == 0 || seq <= r.logSeq
	})
	if len(rest) > 0 {
		r.db.dropBacklog(rest, fmt.Sprintf("write %d is missing, which is normal after a power failure", r.logSeq+1))
	}
}

// dropBacklog records and logs that recovery ignores records of the backlog file.
func (db *DB) dropBacklog(records []wal.BacklogRecord, reason string) {
	t := DroppedTail{File: filename.Base(filename.Backlog, 0), Reason: reason}
	for _, rec := range records {
		t.Bytes += int64(len(rec.Data))
	}
	db.tails.list = append(db.tails.list, t)
	db.log.Warn("ignoring unsynced writes", "file", t.File, "records", len(records), "reason", reason)
}
