package manifest

import (
	"fmt"
	"slices"
	"strings"
)

// Edit is the difference between two versions, and is stored as one manifest record. Nil pointers
// and empty slices are not encoded, so the zero Edit changes nothing.
type Edit struct {
	DBID       string
	Comparator *string
	// DistinctKeys accompanies a comparator that is not built in. See ikey.Comparator.Distinct.
	DistinctKeys *bool

	LogNum       *uint64 // the column family does not need WALs below this number
	PrevLogNum   *uint64 // obsolete in RocksDB; always 0
	NextFileNum  *uint64 // the lowest unused file number; set by Set.Apply
	LastSeq      *uint64 // the highest sequence number; never decreases; set by Set.Apply
	MinLogToKeep *uint64 // WALs below this number may be deleted

	// LogExists accompanies LogNum. It asserts that this WAL file was durable before the edit was
	// written, and will be kept until a later edit advances LogNum. If recovery cannot find the
	// file, the manifest must have lost later edits.
	LogExists bool

	Deleted []DeletedTable
	Added   []AddedTable

	BlobsAdded  []Blob // the garbage counts are not encoded; use BlobGarbage
	BlobGarbage []BlobGarbage

	CompactCursors []CompactCursor

	// WALAdditions and WALDeletion implement RocksDB's track_and_verify_wals_in_manifest. RocksDB
	// ignores all other fields of an edit that has either one. A nonzero WALDeletion means that the
	// WALs below that number have been deleted.
	WALAdditions []WALAddition
	WALDeletion  uint64

	ColumnFamily     uint32  // the column family that the edit applies to; 0 is the default
	ColumnFamilyAdd  *string // if non-nil, the edit creates the column family with this name
	ColumnFamilyDrop bool
	MaxColumnFamily  *uint32

	// InAtomicGroup marks the edit as part of a group that takes effect atomically. Remaining is
	// the number of edits that follow it in the group.
	InAtomicGroup bool
	Remaining     uint32

	FullHistoryTSLow []byte

	// Ignored holds the unknown fields whose tags mark them as safe to ignore.
	Ignored []Field
}

// Outputs returns the numbers of the tables and blob files that the edit adds, except for tables
// that it only moves.
func (e *Edit) Outputs() (tables, blobs []uint64) {
	for _, a := range e.Added {
		if !slices.ContainsFunc(e.Deleted, func(d DeletedTable) bool { return d.Num == a.Table.Num }) {
			tables = append(tables, a.Table.Num)
		}
	}
	for i := range e.BlobsAdded {
		blobs = append(blobs, e.BlobsAdded[i].Num)
	}
	return tables, blobs
}

// DeletedTable removes a table from a level.
type DeletedTable struct {
	Level int
	Num   uint64
}

// AddedTable adds a table to a level.
type AddedTable struct {
	Level int
	Table *Table
}

// BlobGarbage records that Count more values in blob file Num, totaling Bytes, are no longer
// referenced.
type BlobGarbage struct {
	Num, Count, Bytes uint64
}

// CompactCursor is the key at which RocksDB's round-robin compaction resumes on a level. It is only
// a hint, and Cambium does not copy it into new manifests.
type CompactCursor struct {
	Level int
	Key   []byte // encoded internal key
}

// WALAddition records that a WAL file exists and, optionally, that its first SyncedBytes bytes are
// durable.
type WALAddition struct {
	Num         uint64
	Synced      bool // whether SyncedBytes is set
	SyncedBytes uint64
}

// String returns a human-readable form of the edit, with one field per line.
func (e *Edit) String() string {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	num := func(name string, v *uint64) {
		if v != nil {
			line("%s %d", name, *v)
		}
	}
	if e.DBID != "" {
		line("db_id %s", e.DBID)
	}
	if e.Comparator != nil {
		line("comparator %s", *e.Comparator)
	}
	if e.DistinctKeys != nil {
		line("distinct_keys %t", *e.DistinctKeys)
	}
	num("log_number", e.LogNum)
	if e.LogExists {
		line("log_exists")
	}
	num("prev_log", e.PrevLogNum)
	num("next_file", e.NextFileNum)
	num("min_log_to_keep", e.MinLogToKeep)
	num("last_seq", e.LastSeq)
	for _, c := range e.CompactCursors {
		line("compact_cursor L%d %x", c.Level, c.Key)
	}
	for _, d := range e.Deleted {
		line("delete L%d %06d", d.Level, d.Num)
	}
	for _, a := range e.Added {
		var extra strings.Builder
		formatFields(&extra, a.Table.Extra)
		line("add L%d %s%s", a.Level, a.Table, extra.String())
	}
	for i := range e.BlobsAdded {
		line("add_blob %06d %d values %d bytes", e.BlobsAdded[i].Num, e.BlobsAdded[i].Count, e.BlobsAdded[i].Bytes)
	}
	for _, g := range e.BlobGarbage {
		line("blob_garbage %06d %d values %d bytes", g.Num, g.Count, g.Bytes)
	}
	e.formatRest(line)
	return b.String()
}

func (e *Edit) formatRest(line func(format string, args ...any)) {
	for _, w := range e.WALAdditions {
		if w.Synced {
			line("log_synced %06d %d bytes", w.Num, w.SyncedBytes)
		} else {
			line("log_added %06d", w.Num)
		}
	}
	if e.WALDeletion != 0 {
		line("logs_deleted_below %06d", e.WALDeletion)
	}
	if e.ColumnFamily != 0 {
		line("column_family %d", e.ColumnFamily)
	}
	if e.ColumnFamilyAdd != nil {
		line("column_family_add %q", *e.ColumnFamilyAdd)
	}
	if e.ColumnFamilyDrop {
		line("column_family_drop")
	}
	if e.MaxColumnFamily != nil {
		line("max_column_family %d", *e.MaxColumnFamily)
	}
	if e.InAtomicGroup {
		line("atomic_group %d more", e.Remaining)
	}
	if len(e.FullHistoryTSLow) > 0 {
		line("full_history_ts_low %x", e.FullHistoryTSLow)
	}
	for _, f := range e.Ignored {
		line("ignored field%d=%x", f.Tag, f.Value)
	}
}
