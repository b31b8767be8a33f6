package engine

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/wal"
)

// walReplayer replays the WAL segments that the manifest still needs into memtables, oldest first.
//
// A crash can leave a torn tail on the last segment that has records, and replay simply ends there.
// A crash cannot cause earlier damage, or a segment that does not continue where the previous one
// ended, so both are reported as corruption. Sequence numbers are compared only between segments,
// because the manifest's last sequence number may be far ahead of the first unflushed write.
//
// After a clean close, the close record states where the last segment ends.
type walReplayer struct {
	db      *DB
	onFull  func(*memtableGroup) error // takes over full memtables
	mem     *memtableGroup
	lastSeq uint64 // highest sequence number in the manifest or the WAL so far

	// beforeFull, if not nil, is called before onFull. An error ends the replay.
	beforeFull func() error
	adapter    batchAdapter

	closed       sidecar.CloseRecord // zero unless the database was closed cleanly
	besideWriter bool                // another DB may be writing this engine's WAL
	minLog       uint64              // lowest segment number that is still needed
	torn         error               // the torn tail of an earlier segment, or nil
	newWAL       bool                // the replay has reached a WAL that is newer than the manifest
	gap          bool                // the current WAL starts later than the manifest and earlier WALs end
	logSeq       uint64              // last sequence number that the WAL so far accounts for
	lastSeqByLog map[uint64]uint64   // final logSeq of each segment that has this engine's header
	records      int
	firstSeq     uint64 // of the first write in the WAL, or 0

	backlog  []wal.BacklogRecord
	segments []replayedSegment // those that have records, oldest first
}

// replayedSegment describes the intact records in the file of a WAL segment.
type replayedSegment struct {
	num      uint64
	ours     bool   // it starts with this engine's header
	end      int64  // offset after the last record
	startSeq uint64 // logSeq after the first record
	lastSeq  uint64 // logSeq after the last record
}

func (r *walReplayer) run(names []string) error {
	r.mem = &memtableGroup{}
	r.db.tails.add(r.db.set.TornTail())
	r.lastSeq = r.db.set.LastSeq()
	r.lastSeqByLog = map[uint64]uint64{}
	r.adapter = batchAdapter{db: r.db, writable: !r.db.readOnly}
	// At least 1, since 0 in a header means no previous segment.
	r.minLog = max(1, r.db.set.LogNum(), r.db.set.MinLogToKeep())
	var err error
	if r.backlog, err = r.db.readBacklog(r.minLog, r.db.set.LogExists()); err != nil {
		return err
	}
	if r.besideWriter {
		// The writer moves records from the backlog to segments that an earlier listing may lack.
		if names, err = r.db.fs.List(r.db.dir); err != nil {
			return err
		}
	}
	var logs []uint64
	for _, n := range names {
		if t, num, ok := filename.Parse(n); ok && t == filename.Log && num >= r.minLog {
			logs = append(logs, num)
		}
	}
	slices.Sort(logs)
	if first := r.db.set.LogNum(); r.db.set.LogExists() && !slices.Contains(logs, first) {
		return errorf(ErrCorruption, "corruption: %s refers to %s, which is missing: "+
			"either the WAL file was deleted or the manifest has lost its last edits",
			r.manifestName(), filename.Base(filename.Log, first))
	}
	if last := r.closed.Log; last >= r.minLog && !slices.Contains(logs, last) {
		return errorf(ErrCorruption, "corruption: %s is missing, but the database was closed with it",
			filename.Base(filename.Log, last))
	}
	r.logSeq = seqBeforeWAL(r.backlog, r.minLog, r.lastSeq)
	for _, num := range logs {
		if err := r.replayLog(num); errors.Is(err, errLaterIngest) {
			return r.mem.checkOperands()
		} else if err != nil {
			return fmt.Errorf("replay %s: %w", filename.Base(filename.Log, num), err)
		}
	}
	if r.besideWriter {
		// A segment that the writer has recycled meanwhile seems to end early. The header of the
		// next segment reveals that, but the last segment has no successor.
		if _, err := r.db.fs.Stat(filename.Path(r.db.dir, filename.Log, logs[len(logs)-1])); err != nil {
			return fmt.Errorf("check that the writer has kept the last WAL segment: %w", err)
		}
	}
	if r.besideWriter {
		if err := r.checkWALWasNotReplaced(logs[len(logs)-1]); err != nil {
			return err
		}
	}
	if err := r.replayBacklog(math.MaxUint64); err != nil {
		return err
	}
	r.dropRestOfBacklog()
	if err := r.checkUnlistedTables(names); err != nil {
		return err
	}
	if r.records > 0 {
		r.db.log.Info("replayed the WAL", "logs", len(logs), "records", r.records, "last_seq", r.lastSeq)
	}
	return r.mem.checkOperands()
}

// checkWALWasNotReplaced returns an error if a writer may have replaced the WAL since the manifest
// was read. The remaining segments of the old WAL may then lack acknowledged writes, or contain
// failed writes. The last segment can belong to the new WAL even if it has no header yet.
func (r *walReplayer) checkWALWasNotReplaced(last uint64) error {
	db := r.db
	if _, hasHeader := r.lastSeqByLog[last]; (hasHeader && !r.newWAL) || !db.manifestChanged() {
		return nil
	}
	now, err := manifest.Recover(db.fs, db.dir, manifest.Options{Order: db.orders[0], Orders: db.orders})
	if err != nil {
		return err
	}
	defer now.Close()
	if now.LogNum() != db.set.LogNum() {
		return errors.New("the writer has replaced its WAL: try again")
	}
	return nil
}

// checkOperands returns an error unless the members' families can apply their merge operands.
func (g *memtableGroup) checkOperands() error {
	for _, m := range g.members {
		if m.hasOperands {
			if err := cmp.Or(m.family.checkOperands(""), m.family.checkForeignOperands()); err != nil {
				return err
			}
		}
	}
	return nil
}

// errMissingWrites matches the errors about a WAL that starts later than the manifest expects. The
// writes in between may be in tables that the manifest does not list.
var errMissingWrites = errorf(ErrCorruption, "writes are missing before the WAL")

var errUnknownFamily = errorf(ErrCorruption, "the manifest does not have it")

func unknownFamily(id uint32) error {
	return fmt.Errorf("corruption: a batch writes to column family %d, but %w", id, errUnknownFamily)
}

// replayTarget returns the memtable of g for the writes to a column family in WAL segment log. It
// returns nil if the family has been dropped, or if RocksDB has flushed those writes already.
func (db *DB) replayTarget(g *memtableGroup, family uint32, log uint64) (*memTable, error) {
	f := db.families.byID(family)
	if f == nil && family > db.set.MaxColumnFamily() {
		return nil, unknownFamily(family)
	}
	if f == nil || log < db.set.FamilyLogNum(family) {
		return nil, nil
	}
	return g.memberFor(f), nil
}

// trialReplay replays the WAL and discards the writes. It returns the tails that a real replay
// would drop, or the error that it would meet.
func (db *DB) trialReplay(names []string, closed sidecar.CloseRecord) ([]DroppedTail, error) {
	earlier := db.tails.list
	db.tails.list = nil
	defer func() { db.tails.list = earlier }()
	r := &walReplayer{db: db, closed: closed, onFull: func(g *memtableGroup) error {
		g.Unref()
		return nil
	}}
	err := r.run(names)
	r.mem.Unref()
	return db.tails.list, err
}

// replayIntoMemory replays the whole WAL into the database's memtables.
func (db *DB) replayIntoMemory(names []string, closed sidecar.CloseRecord) (*walReplayer, error) {
	var full memtableGroups
	r := &walReplayer{db: db, closed: closed, onFull: func(g *memtableGroup) error {
		full = slices.Insert(full, 0, g)
		return nil
	}}
	r.besideWriter = db.readOnly && db.set.LogExists()
	err := r.run(names)
	db.startMemtables(slices.Insert(full, 0, r.mem))
	db.queue.init(r.lastSeq)
	db.visibleSeq.Store(r.lastSeq)
	return r, err
}

// replayLog replays one WAL segment. Dropping a tail cannot be undone, so it reads a torn segment
// again, in case the damage was in the read rather than on the disk. If a writer is still
// appending to the segment, replayLog retries while each read gets further and finds intact records
// after the tear.
func (r *walReplayer) replayLog(num uint64) error {
	for start, first := int64(0), true; ; first = false {
		var torn *wal.TornError
		err := r.replayFrom(num, start)
		if !errors.As(err, &torn) {
			return err
		}
		if overtaken := torn.Offset > start && torn.Intact > 0; !first && !overtaken {
			r.db.tails.add(torn)
			r.torn = err
			return nil
		}
		start = torn.Offset
	}
}

// replayFrom replays the records of a segment that start at or after the offset start.
func (r *walReplayer) replayFrom(num uint64, start int64) error {
	rd, err := wal.OpenReader(r.db.fs, filename.Path(r.db.dir, filename.Log, num), num)
	if err != nil {
		return err
	}
	defer rd.Close()
	rd.ParseSyncMark = batch.ParseSyncMark
	if num == r.closed.Log {
		rd.ExpectSynced(int64(r.closed.LogBytes))
	}
	for {
		rec, off, err := rd.Next()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if off < start {
			continue
		}
		if err := r.replayRecord(num, rec); err != nil {
			return fmt.Errorf("record at %#x: %w", off, err)
		}
		r.noteRecord(num, rd.End())
	}
}

// noteRecord updates r.segments after a record that ends at the given offset of segment num.
func (r *walReplayer) noteRecord(num uint64, end int64) {
	if n := len(r.segments); n == 0 || r.segments[n-1].num != num {
		_, ours := r.lastSeqByLog[num]
		r.segments = append(r.segments, replayedSegment{num: num, ours: ours, startSeq: r.logSeq})
	}
	s := &r.segments[len(r.segments)-1]
	s.end = end
	s.lastSeq = r.logSeq
}

// replayRecord applies one record of WAL segment num.
func (r *walReplayer) replayRecord(num uint64, rec []byte) error {
	seq, count, ok := batch.Header(rec)
	if !ok {
		return errorf(ErrCorruption, "corruption: the batch is %d bytes long, want at least %d", len(rec), batch.HeaderLen)
	}
	payload := logData(rec)
	if h, ok := batch.ParseLogHeader(payload); ok {
		last, replayed := r.lastSeqByLog[h.PrevLog]
		if !replayed && h.PrevLog >= r.minLog {
			return errorf(errMissingWrites, "corruption: the previous WAL segment %s is missing or empty",
				filename.Base(filename.Log, h.PrevLog))
		}
		if replayed && last != h.PrevLastSeq {
			return errorf(ErrCorruption, "corruption: WAL segment %d ends at sequence number %d, but the header of the next segment expects %d",
				h.PrevLog, last, h.PrevLastSeq)
		}
		if h.PrevLog == 0 {
			// Open and resume start a new WAL, but write to it only after a manifest edit has made
			// the earlier ones obsolete. They may have failed before that edit, so the backlog may
			// still continue the earlier WAL. Writes after a gap prove that the edit was lost.
			if err := r.replayBacklog(num); err != nil {
				return err
			}
			r.newWAL = num > r.minLog
			r.gap = r.newWAL && seq-1 > r.logSeq
		}
		r.torn = nil // any torn tail of the previous segment came after its last record
		r.logSeq = seq - 1
		r.lastSeqByLog[num] = r.logSeq
		return nil
	}
	if last, ok := batch.ParseIngestMark(payload); ok {
		return r.replayIngestMark(num, last)
	}
	if count > 0 && r.gap {
		return errorf(errMissingWrites,
			"corruption: writes are missing before sequence number %d, because %s has lost its last edits",
			seq, r.manifestName())
	}
	if count > 0 && r.torn != nil {
		if seq != r.logSeq+1 {
			return errorf(ErrCorruption, "corruption: writes are missing before sequence number %d: %v", seq, r.torn)
		}
		r.torn = nil
	}
	var err error
	if _, ours := r.lastSeqByLog[num]; !ours {
		if seq, err = r.adapter.adapt(rec); err != nil {
			return err
		}
	}
	if err := r.mem.addBatch(rec, seq, func(family uint32) (*memTable, error) { return r.db.replayTarget(r.mem, family, num) }); err != nil {
		return err
	}
	r.records++
	if count > 0 {
		r.firstSeq = cmp.Or(r.firstSeq, seq)
		r.advance(num, seq+uint64(count)-1)
	}
	r.mem.lastSeq = r.lastSeq
	if r.mem.Bytes() < r.db.budget.flushBytes() {
		return nil
	}
	if err = r.mem.checkOperands(); err == nil && r.beforeFull != nil {
		err = r.beforeFull()
	}
	if err != nil {
		return err
	}
	full := r.mem
	r.mem = &memtableGroup{lastSeq: r.lastSeq}
	return r.onFull(full)
}

// errLaterIngest ends the replay of a reader. The writes so far include all those that preceded its
// read of the manifest.
var errLaterIngest = errors.New("the writer has ingested tables since the manifest was read")

// replayIngestMark handles the mark of an ingest that used sequence numbers up to last. The
// marker is written after the manifest edit, so the manifest must already cover last.
func (r *walReplayer) replayIngestMark(num, last uint64) error {
	if known := r.db.set.LastSeq(); last > known {
		if r.besideWriter && !r.newWAL && r.db.manifestChanged() {
			return errLaterIngest
		}
		return errorf(ErrCorruption, "corruption: tables were ingested up to sequence number %d, but %s ends at %d: "+
			"the manifest has lost its last edits",
			last, r.manifestName(), known)
	}
	r.advance(num, last)
	return nil
}

// advance records that WAL segment num accounts for the sequence numbers up to seq.
func (r *walReplayer) advance(num, seq uint64) {
	r.logSeq = seq
	r.lastSeq = max(r.lastSeq, seq)
	if _, ours := r.lastSeqByLog[num]; ours {
		r.lastSeqByLog[num] = seq
	}
}

// logData returns the payload of a record that has no counted operations and starts with a LogData
// entry, such as a segment header or an ingest mark. It returns nil for any other record.
func logData(rec []byte) []byte {
	if _, count, _ := batch.Header(rec); count != 0 {
		return nil
	}
	rd, err := batch.NewReader(rec)
	if err != nil {
		return nil
	}
	op, ok, err := rd.Next()
	if err != nil || !ok || op.Kind != ikey.KindLogData {
		return nil
	}
	return op.Value
}

// flushRecovered writes replayed memtables to tables, and adds those to edits. It drops the
// references of g.
func (db *DB) flushRecovered(edits *familyEdits, g *memtableGroup) error {
	defer g.Unref()
	db.visibleSeq.Store(max(db.visibleSeq.Load(), g.lastSeq))
	if _, err := db.writeL0Tables(db.ctx, nil, edits, g); err != nil {
		return fmt.Errorf("flush replayed writes: %w", err)
	}
	return nil
}

// manifestName names the source of the tree in messages. A repair may have no manifest file.
func (r *walReplayer) manifestName() string {
	if num := r.db.set.ManifestNum(); num != 0 {
		return filename.Base(filename.Manifest, num)
	}
	return "the manifest"
}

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

var errStaleManifest = errorf(ErrCorruption, "the manifest has lost its last edits")

// checkUnlistedTables returns ErrCorruption if a table proves that RocksDB's manifest has lost its
// last edits. Open would delete that table as the leftover of a crash, but it has writes that are
// newer than the manifest and older than the WAL. The engine's own WAL shows such a loss by itself.
func (r *walReplayer) checkUnlistedTables(names []string) error {
	db := r.db
	// An interrupted flush of unlogged writes also leaves such a table, but keeps its WAL.
	if db.set.LogExists() || slices.Contains(names, filename.Base(filename.Log, db.set.LogNum())) {
		return nil
	}
	versions := db.set.All()
	defer versions.Unref()
	var newest uint64
	for _, t := range versions.Tables() {
		newest = max(newest, t.Num)
	}
	for _, name := range names {
		if t, num, ok := filename.Parse(name); !ok || t != filename.Table || num <= newest {
			continue
		}
		if seq := db.largestSeqOfRocksDBTable(name); seq > db.set.LastSeq() && (r.firstSeq == 0 || seq < r.firstSeq) {
			return fmt.Errorf("corruption: %s has writes that are neither in %s nor in the WAL: %w", name, r.manifestName(), errStaleManifest)
		}
	}
	return nil
}

// largestSeqOfRocksDBTable returns the highest sequence number among the readable entries of a
// table. It returns 0 if the table is unfinished, or is not RocksDB's.
func (db *DB) largestSeqOfRocksDBTable(name string) (seq uint64) {
	file, err := db.fs.Open(filename.Join(db.dir, name), vfs.Direct)
	if err != nil {
		return 0
	}
	r, err := sstable.Open(file, sstable.ReaderOptions{Orders: db.orders})
	if err != nil {
		return 0
	}
	defer r.Close()
	if !builtByRocksDB(r.Properties()) {
		return 0
	}
	for _, d := range r.RangeDels() {
		seq = max(seq, d.Seq)
	}
	it := r.NewIterator(sstable.IterOptions{NoFill: true})
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		seq = max(seq, it.Key().Seq())
	}
	return seq
}
