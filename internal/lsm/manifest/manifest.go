// Package manifest tracks the structure of the LSM tree and persists it in RocksDB's MANIFEST
// format. It records the tables on each level, the blob files, and the WAL segment at which
// recovery starts. It handles only metadata and never opens a table.
//
//	set, err := manifest.Recover(fs, dir, manifest.Options{})
//	v := set.Current(0)                      // v's files are kept until Unref
//	for _, t := range v.Find(1, key) { ... } // the L1 tables that may contain key
//	v.Unref()
//	num := set.NewFileNum()
//	err = set.Apply(&manifest.Edit{Added: []manifest.AddedTable{{Level: 0, Table: t}}})
//
// A Version is an immutable state of one column family's tree, and an Edit is the difference
// between two versions. A Set, like RocksDB's VersionSet, holds the live versions and appends edits
// to the manifest file.
//
// # Concurrency
//
// Set and Version are safe for concurrent use. Set.Apply calls are serialized and hold a mutex
// during their I/O. Set.Current does not lock, so readers never wait for that I/O.
//
// # File format
//
// MANIFEST-NNNNNN is a sequence of records in RocksDB's log format (see package record) with legacy
// headers. The file starts with a snapshot of the whole state, and each later record is one edit. A
// record is a sequence of fields, each consisting of a varint32 tag and a value (see RocksDB's
// db/version_edit.cc). Below, v is a varint and s is a varint32 length followed by that many bytes.
//
//	  tag  field                value
//	    1  comparator           s
//	    2  log_number           v
//	    3  next_file            v
//	    4  last_seq             v
//	    5  compact_cursor       level v, key s
//	    6  deleted table        level v, num v
//	    9  prev_log             v
//	   10  min_log_to_keep      v
//	  100  NewFile2             level v, num v, size v, smallest s, largest s,
//	                            smallest_seq v, largest_seq v
//	  102  NewFile3             as NewFile2, with path v after num
//	  103  NewFile4             as NewFile2, then custom fields {tag v, s} ended by tag 1
//	  200  column family ID     v
//	  201  add column family    name s
//	  202  drop column family   (no value)
//	  203  max column family    v
//	  300  atomic group         remaining v
//	  400  blob file            num v, count v, bytes v, checksum method s, checksum s,
//	                            then custom fields {tag v, s} ended by tag 0
//	  401  blob garbage         num v, count v, bytes v, then custom fields as for 400
//	 8193  db_id                s
//	 8194  old tag for 400
//	 8195  old tag for 401
//	 8196  WAL added            num v, optionally {tag 2, synced bytes v}, ended by tag 1
//	 8197  WALs deleted below   num v
//	 8198  full_history_ts_low  s
//	 8199  WAL added            the value of 8196, wrapped in one s
//	 8200  WALs deleted below   the value of 8197, wrapped in one s
//	10240  log_exists           empty s; a Cambium extension, see Edit.LogExists
//	10241  distinct_keys        s, "true" or "false"; a Cambium extension, see Edit.DistinctKeys
//
// An unknown tag with bit 13 (8192) set has a single s as its value, which Decode stores in
// Edit.Ignored. Any other unknown tag is unsupported.
//
// The custom fields of NewFile4 are:
//
//	2  marked for compaction     6  creation time
//	3  min_log_to_keep, fixed64  7  file checksum
//	4  oldest blob file          8  name of the checksum function
//	5  oldest ancestor time     65  path
//
// An unknown custom field with bit 6 (64) set is unsupported. Other unknown custom fields are
// preserved and copied into each new manifest.
//
// Each edit belongs to one column family. The edits of one Set.Apply form an atomic group, which
// recovery ignores unless it is complete.
//
// # Crash safety
//
// An edit is committed once its record is synced. To rotate the manifest, the Set writes a snapshot
// to a new file, syncs it, and only then points CURRENT to it (see package filename). After a
// crash, the state is therefore the one before or the one after an edit.
//
// A crash can tear the last record, which recovery ignores. For that reason, and because RocksDB
// may have written the file, a Set never appends to a recovered manifest. The first Apply after
// Recover starts a new manifest, and so does the first Apply after a failed write.
package manifest

import (
	"fmt"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

// NumLevels is the number of levels in the tree. It is RocksDB's default, which RocksDB's tools
// assume.
const NumLevels = 7

// maxFileNum is the highest file number that RocksDB allows (kFileNumberMask).
const maxFileNum = 1<<62 - 1

// UnsupportedError reports a well-formed manifest or edit that uses a RocksDB feature that Cambium
// does not implement. The operation that returned it changed nothing.
type UnsupportedError struct {
	// Feature is a human-readable description of the feature.
	Feature string
}

// Error implements the error interface.
func (e *UnsupportedError) Error() string { return "not supported: " + e.Feature }

// Unwrap returns corrupt.ErrUnsupported.
func (e *UnsupportedError) Unwrap() error { return corrupt.ErrUnsupported }

func unsupported(format string, args ...any) error {
	return &UnsupportedError{Feature: fmt.Sprintf(format, args...)}
}

// Field is a tagged value that this package preserves without interpreting it.
type Field struct {
	Tag   uint32
	Value []byte
}

func formatFields(b *strings.Builder, fields []Field) {
	for _, f := range fields {
		fmt.Fprintf(b, " field%d=%x", f.Tag, f.Value)
	}
}
