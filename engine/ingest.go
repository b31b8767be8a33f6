package engine

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/wal"
)

// Ingest adds table files to the database without passing their entries through the WAL or the
// memtable. The files may come from TableWriter or from RocksDB. Relative paths are resolved from
// the working directory at the time of the call.
//
// The call acts as one atomic write: readers and crash recovery see all of the tables or none. When
// Ingest returns nil, the tables and all earlier writes are durable. The ingested entries override
// earlier writes, and if the tables overlap, the one later in paths wins. Other writes pause while
// Ingest commits, which includes flushing any memtable that overlaps the tables.
//
// Ingest reads and verifies each file in full, and never modifies or removes it. A table from
// TableWriter or RocksDB's SstFileWriter is hard-linked, or copied if linking fails. A linked file
// shares its contents with the database: the caller may remove or rename it, but must not write to
// it. Any other table, such as one from another database, is rewritten with only the newest version
// of each key. A table is also rewritten to partition its index and filter, if the indexes and
// filters of the database exceed a third of the block cache.
//
// Options.MaxKeyBytes and Options.MaxValueBytes do not apply. Ingest returns ErrUnsupported for a
// table with blob references, with a comparator or merge operator that differs from the column
// family's, or with a merge operand on top of another entry of its key. It returns ErrCorruption
// for a damaged table, and ErrStalled if it has waited Options.MaxStall for compactions to catch
// up.
func (db *DB) Ingest(paths ...string) error { return db.defaultFamily.Ingest(paths...) }

// Ingest is like DB.Ingest, for this family.
func (f *Family) Ingest(paths ...string) error {
	db := f.db
	if db.readOnly {
		return db.readOnlyError("ingest")
	}
	if len(paths) == 0 {
		return nil
	}
	if !db.scheduler.BeginWork() {
		return ErrClosed
	}
	defer db.scheduler.Workers.Done()

	start := time.Now()
	tables, err := f.importTables(paths)
	if err == nil {
		err = f.ingest(tables)
	}
	if db.ctx.Err() != nil && err != nil {
		return ErrClosed
	}
	if err != nil {
		return fmt.Errorf("ingest into %s: %w", db.dir, classify(err))
	}
	f.reportIngest(tables, time.Since(start))
	return nil
}

// importTables brings all the files into the database directory and syncs the directory. On error
// it removes the files that it has imported.
func (f *Family) importTables(paths []string) ([]*externalTable, error) {
	db := f.db
	if i := slices.Index(paths, ""); i >= 0 {
		return nil, errorf(ErrInvalidArgument, "path %d of %d is empty", i+1, len(paths))
	}
	if err := db.recoverManifestWrite(); err != nil {
		return nil, err
	}
	callerFS, release := db.callerFS()
	defer release()
	tables := make([]*externalTable, len(paths))
	var metadata atomic.Int64
	metadata.Store(db.families.sizes.Load().Metadata)
	g, ctx := errgroup.WithContext(db.ctx)
	g.SetLimit(db.opts.CompactionThreads)
	for i, name := range paths {
		g.Go(func() (err error) {
			if tables[i], err = f.importTable(ctx, callerFS, name, &metadata); err != nil {
				err = fmt.Errorf("%s: %w", name, err)
			}
			return err
		})
	}
	err := g.Wait()
	if err == nil {
		err = db.fs.SyncDir(db.dir)
	}
	if err != nil {
		tables = slices.DeleteFunc(tables, func(e *externalTable) bool { return e == nil })
		db.removeOutputs(f.ingestEdit(tables, nil))
		return nil, err
	}
	return tables, nil
}

// ingest adds the tables to the LSM tree with the next sequence numbers. It holds queue.stageMu
// while it commits, so that all earlier writes are published and durable first, and no later write
// reaches the WAL before the tables are in the manifest. On error it removes the files.
func (f *Family) ingest(tables []*externalTable) error {
	db := f.db
	err := f.preflushOverlap(tables)
	if err == nil {
		err = f.throttleIngest(tables)
	}
	if err != nil {
		db.removeOutputs(f.ingestEdit(tables, nil))
		return err
	}
	db.queue.stageMu.Lock()
	defer db.queue.stageMu.Unlock()
	first, err := f.prepareIngest(tables)
	if err != nil {
		db.removeOutputs(f.ingestEdit(tables, nil))
		return err
	}
	for i, e := range tables {
		e.setSeq(first + uint64(i))
	}
	last := first + uint64(len(tables)) - 1
	places := f.placeIngested(tables)
	defer func() {
		for _, p := range places {
			f.reservations.Release(p)
		}
		db.scheduler.Schedule()
	}()
	if err := db.install(familyEdits{f.ingestEdit(tables, places)}, func() { db.ingestedSeq = last }); err != nil {
		return errors.Join(err, db.rollBackEdit())
	}
	f.spanCache.Clear() // spans cached from now on are checked against ingestedSeq
	db.publishIngest(last)
	for _, e := range tables {
		db.writeStats.addUser(e.userBytes)
	}
	return nil
}

// prepareIngest flushes the memtables that overlap the tables and makes all earlier writes durable.
// It returns the first sequence number for the tables. The caller must hold queue.stageMu.
func (f *Family) prepareIngest(tables []*externalTable) (first uint64, err error) {
	db := f.db
	if err := db.writable(); err != nil {
		return 0, err
	}
	if err := f.flushOverlap(tables); err != nil {
		return 0, err
	}
	return db.nextIngestSeq(len(tables))
}

// nextIngestSeq makes all earlier writes durable, and returns the first of n unused sequence
// numbers. The caller must hold queue.stageMu.
func (db *DB) nextIngestSeq(n int) (uint64, error) {
	if err := db.syncStagedWrites(); err != nil {
		return 0, err
	}
	// The manifest covers the numbers of a failed ingest. Reuse would mislead replayIngestMark.
	last := max(db.queue.lastSeq, db.set.LastSeq())
	if last+uint64(n) > ikey.MaxSeq {
		return 0, fmt.Errorf("out of sequence numbers: the maximum is %d", ikey.MaxSeq)
	}
	return last + 1, nil
}

// syncStagedWrites waits until all staged writes are published and durable. The caller must hold
// queue.stageMu.
func (db *DB) syncStagedWrites() error {
	db.queue.waitPublished(db.queue.lastGroup)
	if err := db.writable(); err != nil {
		return err
	}
	err := db.wal.SyncAll()
	if err != nil {
		db.walErrors.handle(err)
	}
	return err
}

// preflushOverlap flushes the memtables if they overlap the tables, without blocking writers.
// flushOverlap, which does block them, then has to flush only the writes made in between.
func (f *Family) preflushOverlap(tables []*externalTable) error {
	if overlap, err := f.memtablesOverlap(tables); err != nil || !overlap {
		return err
	}
	return f.db.Flush()
}

// throttleIngest applies write backpressure to an ingest. Each table that goes to L0 adds a sorted
// run, so it is delayed as long as one flush worth of writes would be. Other writers are not
// blocked. It returns ErrStalled after Options.MaxStall.
func (f *Family) throttleIngest(tables []*externalTable) error {
	db := f.db
	left := float64(int64(f.countL0Ingests(tables)) * db.budget.flushBytes())
	start := time.Now()
	for last := start; left > 0; {
		if err := db.writable(); err != nil {
			return err
		}
		limit, cause, err := db.stall.allowedRate(0)
		if err != nil {
			return err
		}
		if math.IsInf(limit, 1) {
			return nil
		}
		now := time.Now()
		left -= limit * now.Sub(last).Seconds()
		if now.Sub(start) >= db.opts.MaxStall {
			return stalledError(now.Sub(start), cause, limit)
		}
		last = now
		db.scheduler.Sleep(recheckInterval)
	}
	return nil
}

// countL0Ingests returns how many of the tables would go to L0 if they were ingested now.
func (f *Family) countL0Ingests(tables []*externalTable) (runs int) {
	version := f.version()
	defer version.Unref()
	for _, p := range compaction.PlaceIngested(version, nil, manifestTables(tables)) {
		if p.Output == 0 {
			runs++
		}
	}
	return runs
}

func manifestTables(tables []*externalTable) (out []*manifest.Table) {
	for _, e := range tables {
		out = append(out, e.table)
	}
	return out
}

// flushOverlap flushes the memtables if they overlap the tables. Reads search the memtables first,
// so their older entries would otherwise hide the ingested ones. The caller must hold
// queue.stageMu.
func (f *Family) flushOverlap(tables []*externalTable) error {
	db := f.db
	if overlap, err := f.memtablesOverlap(tables); err != nil || !overlap {
		return err
	}
	db.stall.begin(stallIngest)
	defer db.stall.end()
	if !db.hasRoomForImmutable() {
		if err := db.waitFlushed(db.queue.lastSeq, db.walErrors.cause); err != nil {
			return err
		}
	}
	if !db.mem.Empty() {
		if err := db.rotate(); err != nil {
			return err
		}
	}
	return db.waitFlushed(db.queue.lastSeq, db.walErrors.cause)
}

// memtablesOverlap reports whether any memtable has an entry or a range tombstone within the bounds
// of one of the tables.
func (f *Family) memtablesOverlap(tables []*externalTable) (bool, error) {
	rs, err := f.loadReadState()
	if err != nil {
		return false, err
	}
	defer rs.unref()
	for _, e := range tables {
		overlaps := func(m *memTable) bool { return m.overlaps(e.table) }
		if overlaps(rs.mem) || slices.ContainsFunc(rs.immutable, overlaps) {
			return true, nil
		}
	}
	return false, nil
}

func (m *memTable) overlaps(t *manifest.Table) bool {
	it := m.NewIterator()
	defer it.Close()
	if it.SeekGE(ikey.Seek(t.Smallest.User, ikey.MaxSeq)) && t.Contains(it.Key().User) {
		return true
	}
	for _, span := range m.RangeDels().List() {
		if t.Overlaps(span.Start, span.End) {
			return true
		}
	}
	return false
}

// placeIngested chooses a level for each table, and reserves its key range there against
// compactions.
func (f *Family) placeIngested(tables []*externalTable) []*compaction.Plan {
	f.db.mu.Lock()
	defer f.db.mu.Unlock()
	busy := f.reservations.Clone() // before loading the version, as PlaceIngested requires
	version := f.version()
	defer version.Unref()
	places := compaction.PlaceIngested(version, busy, manifestTables(tables))
	for _, p := range places {
		if p.Output > 0 {
			f.reservations.Reserve(p) // cannot fail, since all reservations are made under mu
		}
	}
	return places
}

// ingestEdit returns the edit that adds the tables at the given places. places may be nil if the
// edit is only passed to removeOutputs.
func (f *Family) ingestEdit(tables []*externalTable, places []*compaction.Plan) *manifest.Edit {
	edit := &manifest.Edit{ColumnFamily: f.meta.ID}
	for i, e := range tables {
		a := manifest.AddedTable{Table: e.table}
		if places != nil {
			a.Level = places[i].Output
		}
		edit.Added = append(edit.Added, a)
	}
	return edit
}

// rollBackEdit runs after the manifest edit of Ingest, CreateFamily or DropFamily has failed. The
// edit may still have reached the disk, and no write may succeed until it is certain that a crash
// will not bring it back.
func (db *DB) rollBackEdit() error {
	err := db.recoverManifestWrite()
	if err != nil {
		db.walErrors.handle(err) // blocks writes until resume has repaired the manifest
	}
	return err
}

// publishIngest makes the ingested tables visible. last is their highest sequence number. It also
// appends a marker to the WAL, so that recovery can account for the gap in sequence numbers. The
// caller must hold queue.stageMu, and all groups must be published.
func (db *DB) publishIngest(last uint64) {
	q := &db.queue
	q.lastSeq = last
	q.publishMu.Lock()
	db.visibleSeq.Store(last)
	q.publishCond.Broadcast()
	q.publishMu.Unlock()
	// Sync the mark. If a kill lost it, recovery would find a gap in the sequence numbers, and drop
	// the later writes in CAMBIUM-BACKLOG.
	pos, err := db.wal.Append(batch.AppendIngestMark(nil, last), wal.PerWrite)
	if err == nil {
		err = db.wal.Commit(pos, wal.PerWrite)
	}
	if err != nil {
		db.walErrors.handle(err) // the ingest has succeeded regardless
	}
}

func (f *Family) reportIngest(tables []*externalTable, d time.Duration) {
	info := IngestInfo{Family: f.meta.Name, Tables: len(tables), Duration: d}
	for _, e := range tables {
		info.Bytes += int64(e.table.Size)
		if e.linked {
			info.Linked++
		}
		f.db.log.Debug("ingested", "table", filename.Base(filename.Table, e.table.Num), "bytes", e.table.Size, "seq", e.table.LargestSeq, "linked", e.linked)
	}
	notify(f.db, f.db.opts.Events.Ingested, info)
}
