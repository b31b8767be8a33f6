// Package engine is an embedded, ordered, crash-safe key-value store. It is a log-structured merge
// (LSM) tree in one directory, and uses RocksDB's file formats. RocksDB and its tools can open a
// database written by this package, and this package can open those of RocksDB 7.8 to 11.8.
//
//	db, err := engine.Open("data", nil)
//	if err != nil { ... }
//	defer db.Close()
//
//	err = db.Put([]byte("user:1"), []byte("Ada"), nil)
//	value, err := db.Get([]byte("user:1"))
//	for key, value := range db.All(engine.Prefix([]byte("user:"))) { ... }
//
// The package also provides atomic batches ([Batch]), range deletes ([DB.DeleteRange]), snapshots
// ([Snapshot]), expiring values ([WriteOptions]), compare-and-swap ([DB.CompareAndSwap]), online
// backups ([DB.Backup]) and bulk loading ([TableWriter], [DB.Backfill]).
//
// # Column families, merges and transactions
//
// A [Family] is a separate key space with its own options. The data methods of [DB] apply to the
// default family. Batches, snapshots and transactions can span families.
//
// [DB.Merge] updates a value through a [MergeOperator], without reading it. [DB.Update] and
// [DB.Begin] run optimistic, serializable transactions.
//
// # Keys and values
//
// Keys and values are arbitrary bytes, and both may be empty. By default keys may be up to 1 KiB
// long and values up to 10 MiB; [Options] can raise both limits. Keys are sorted bytewise unless
// there is a [Comparator]. A [PrefixExtractor] speeds up scans of a key prefix.
//
// Writes copy their arguments, so the caller may reuse the slices afterwards. Get and MultiGet
// return slices that the caller owns. View, All and Iterator return slices that are valid only
// briefly and must not be modified.
//
// # Concurrency
//
// A [DB], a [Family] and a [Snapshot] are safe for concurrent use. A [Batch], a [Tx], an [Iterator]
// and a [TableWriter] are not. All writes have a single commit order. A read sees a prefix of that
// order, which includes every write that returned before the read began.
//
// Only one DB may have a directory open for writing. Any number of DBs, in any process, may open it
// with [OpenReadOnly], even while the writer is running. Each reader sees the database as it was
// when the reader opened it.
//
// # Durability
//
// By default a write is fsynced before it returns. The other [Sync] policies are faster but may
// lose the most recent writes in a power failure. A killed process loses none. Under every policy,
// [Open] recovers a prefix of the commit order: a batch is never split, and no write is lost unless
// all later ones are too.
//
// A write that returns an error is not visible and never becomes visible in the same DB. If the
// error came from the disk, the write may still have reached the write-ahead log (WAL), so it may
// reappear in full after a crash. That is no longer possible once a later write has succeeded.
//
// After a disk error, reads keep working. The database retries in the background and accepts writes
// again when the disk has recovered, without being reopened.
//
// # Files
//
// The directory contains CURRENT, LOCK, MANIFEST-*, the WAL (*.log), tables (*.sst) and blob files
// (*.blob) in the formats of RocksDB 7.8. OPTIONS-* records any column families, comparators, merge
// operators and prefix extractors.
//
// RocksDB ignores the additional files: CAMBIUM-LEDGER holds the [CumulativeWriteStats],
// CAMBIUM-DEAD lists the garbage in blob files while the database is closed, CAMBIUM-CLOSED records
// a clean close, CAMBIUM-RESERVE holds disk space for deletes and recovery, CAMBIUM-MIRROR is a
// copy of the manifest for [Repair], CAMBIUM-OPTIONS is a copy of the last OPTIONS file,
// CAMBIUM-REPAIRED lists the blob files in which [DB.RepairFiles] has left damaged garbage, and
// CAMBIUM-BACKLOG has the unsynced writes that are not in the WAL yet. Do not copy the directory of
// an open database; use [DB.Backup] or [DB.Checkpoint].
//
// # Source files
//
// The parts that need little of a DB are packages in internal/lsm, which ARCHITECTURE.md lists.
//
//   - The handle and its settings: db.go, options.go, errors.go, events.go, fs.go
//   - Opening: open.go, open_read_only.go, open_tables.go
//   - Recovery: recover*.go, close_record.go, dropped_tail.go
//   - RocksDB's databases: features.go, foreign_writes.go
//   - Column families: family*.go, options_file.go
//   - Writes: write.go, batch.go, open_range.go, commit.go, memtables.go, wal_error.go
//   - Backpressure: stall.go
//   - Point reads: read_state.go, get.go, lookup.go, value.go, explain.go
//   - Scans: iter*.go
//   - Snapshots, transactions and merges: snapshot.go, tx.go, read_span.go, merge.go
//   - Timers and pacing: maintenance.go
//   - Background work: flush.go, compact*.go, catch_up.go, reclaim.go, purge.go
//   - The full disk: full_disk.go
//   - Freeing disk space: obsolete.go, hole_punch.go, garbage_map.go
//   - The size of the WAL: wal_space.go
//   - Memory: memory.go
//   - Bulk loading: tablewriter.go, ingest.go, external.go, backfill.go
//   - Copies: image.go, checkpoint.go, backup.go
//   - Damage: damaged_*.go, check.go, verify*.go, repair*.go
//   - Statistics: metrics*.go, write_stats.go
package engine
