package engine

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"
)

// Events holds callbacks that report background work. Any of them may be nil.
//
// A callback runs synchronously in the goroutine that does the work or is stalled by it, so a slow
// callback delays that goroutine. Callbacks may run concurrently. They must not call DB methods
// that write, flush, compact or close, since that can deadlock. The database logs a panic of a
// callback, and continues.
type Events struct {
	// Flushed is called after memtables have been flushed to a table, once for each column family.
	// That includes a flush by Close, but not the recovery in Open.
	Flushed func(FlushInfo)
	// Compacted is called after each compaction, including one that only moves or drops tables.
	Compacted func(CompactionInfo)
	// Ingested is called after each successful Ingest.
	Ingested func(IngestInfo)
	// Stalled is called when a write starts to wait for background work, and again with
	// StallInfo.Ended set when the wait is over. Waits for the WAL are reported only in Metrics.
	Stalled func(StallInfo)
	// BackgroundError is called each time a flush, a compaction or the replacement of a failed WAL
	// returns an error. The database retries the work automatically, unless the cause is a damaged
	// file. It is also called once for each compaction in which the CompactionFilter panics.
	BackgroundError func(error)
	// Corruption is called once for each damaged file that Open, a read, a compaction or Verify
	// finds. The database keeps serving all other data and accepts all writes. After the next Open,
	// the file is reported again when it is next met. If Corruption is set, the log message about
	// the file suggests no remedy.
	Corruption func(CorruptionInfo)
}

// FlushInfo describes one flush.
type FlushInfo struct {
	Family   string // name of the column family
	Table    uint64 // file number of the new table, or 0 if all entries were dropped
	Bytes    int64  // size of the table, without any blob files
	Entries  uint64 // point entries written
	Duration time.Duration
}

// CompactionInfo describes one compaction.
type CompactionInfo struct {
	Family string // name of the column family
	// Reason is why the compaction ran:
	//
	//   - "l0files": L0 had too many tables
	//   - "reads": L0 slowed down many seeks
	//   - "size": a level exceeded its target size
	//   - "runs": there were too many sorted runs
	//   - "space": tables held old versions, or were poorly compressed
	//   - "manual": the application called Compact
	//   - "tombstones": tables held deleted entries or tombstones
	//   - "expired": a table held expired values
	//   - "marked": RocksDB had marked a table for compaction
	//   - "purge": the disk had no room for a merge, so a table was rewritten without its garbage
	//   - "values": blob files held too much garbage
	//   - "small": there were many small tables or blob files
	//   - "backfill": DB.Backfill added entries to the last level
	//   - "damage": a damaged table was moved out of the way of newer data, or dropped
	Reason       string
	FromLevel    int // highest level of the inputs, that is, the one with the lowest number
	ToLevel      int // level of the outputs
	InputTables  int
	OutputTables int
	BytesRead    int64 // table bytes read and blob bytes relocated
	BytesWritten int64 // table and blob bytes; 0 if tables were only moved or dropped
	BlocksReused int   // unchanged data blocks that were copied without recompression
	Start        time.Time
	Duration     time.Duration
}

// IngestInfo describes one call of Ingest.
type IngestInfo struct {
	Family   string // name of the column family
	Tables   int    // number of tables ingested
	Linked   int    // tables that were hard-linked rather than copied or rewritten
	Bytes    int64  // total size of the tables
	Duration time.Duration
}

// StallInfo describes the start or the end of a write stall.
type StallInfo struct {
	Reason string        // "memtables", "l0files", "debt" or "ingest"; see StallMetrics
	Ended  bool          // false at the start of the stall, true at its end
	Waited time.Duration // length of the stall; set only if Ended
}

// Panics in callbacks.
//
// The engine calls the application's functions while it holds locks, and on its own goroutines. It
// therefore never lets their panics unwind its stack:
//
//   - The comparator first compares each key from the caller with itself (checkComparable). If it
//     panics, only that call fails.
//   - After any other panic, the comparator or the clock returns an arbitrary result, and the
//     database fails for good (callbackFailure). Every read, write and manifest edit checks for
//     that after its last comparison, so nothing that depends on the result is returned or stored.
//   - A panic of the merge operator is an error for one key (merger.call).
//   - A panic of an event handler is logged, and one of the logger is ignored.

// callbackFailure holds the first panic of the comparator or the clock.
type callbackFailure struct{ first atomic.Pointer[error] }

// record notes that a callback has panicked. cause names it.
func (c *callbackFailure) record(cause error) {
	err := errorf(ErrInvalidArgument, "%v: correct that function, and open the database again", cause)
	c.first.CompareAndSwap(nil, &err)
}

// err returns nil unless a callback has panicked.
func (c *callbackFailure) err() error {
	if err := c.first.Load(); err != nil {
		return *err
	}
	return nil
}

// recoverAfter recovers from a panic, but only if a callback has panicked before. Functions that
// assert a consistent key order defer it, because arbitrary comparisons can break their assertions.
func (c *callbackFailure) recoverAfter() {
	if c.err() != nil {
		_ = recover()
	}
}

// now reads Options.Clock. If that panics, now fails the database and returns the zero time.
func (db *DB) now() time.Time {
	defer func() {
		if p := recover(); p != nil {
			db.panicked.record(fmt.Errorf("the clock panicked: %v", p))
		}
	}()
	return db.opts.Clock.Now()
}

// notify calls a handler from Options.Events, unless it is nil.
func notify[T any](db *DB, handler func(T), event T) {
	if handler == nil {
		return
	}
	defer func() {
		if p := recover(); p != nil {
			db.log.Error("an event handler panicked", "event", fmt.Sprintf("%T", event), "panic", p)
		}
	}()
	handler(event)
}

// recoveringHandler drops the log records for which its handler panics.
type recoveringHandler struct{ slog.Handler }

func (h recoveringHandler) Enabled(ctx context.Context, level slog.Level) bool {
	defer func() { _ = recover() }()
	return h.Handler.Enabled(ctx, level)
}

func (h recoveringHandler) Handle(ctx context.Context, r slog.Record) error {
	defer func() { _ = recover() }()
	return h.Handler.Handle(ctx, r)
}
