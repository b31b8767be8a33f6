// Package filename builds and parses the names of the files in a database directory, and atomically
// replaces small files such as CURRENT.
//
//	p := filename.Path(dir, filename.Table, 7)      // dir/000007.sst
//	t, num, ok := filename.Parse("MANIFEST-000005") // Manifest, 5, true
//	err := filename.SetCurrent(fs, dir, 5)          // CURRENT = "MANIFEST-000005\n"
//	num, err := filename.ReadCurrent(fs, dir)
//
// These names are the same as in RocksDB (file/filename.cc):
//
//	%06d.sst  %06d.blob  %06d.log  %06d.dbtmp  MANIFEST-%06d  OPTIONS-%06d
//	CURRENT  IDENTITY  LOCK  LOG  LOG.old.%d
//
// All file numbers come from one counter, which the manifest stores. CURRENT contains the name of
// the active manifest followed by a newline.
//
// Cambium adds the files whose names start with "CAMBIUM-", which Type lists. RocksDB deletes
// unreferenced files only if it recognizes their names, so it leaves these alone.
//
// All functions are safe for concurrent use, but two calls must not replace the same file at the
// same time.
package filename

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Type is the kind of a file in a database directory.
type Type uint8

// The file types. Table through Temp have a file number in their name.
const (
	Unknown     Type = iota // not a Cambium or RocksDB file name
	Table                   // %06d.sst: a sorted table
	Blob                    // %06d.blob: large values, stored apart from their keys
	Log                     // %06d.log: a WAL segment
	Manifest                // MANIFEST-%06d: the log of version edits
	Options                 // OPTIONS-%06d: settings in RocksDB's format
	Temp                    // %06d.dbtmp: a temporary file that will be renamed
	Current                 // CURRENT: the name of the active manifest
	Identity                // IDENTITY: the database ID
	LockFile                // LOCK: locked while the database is open for writing
	InfoLog                 // LOG, LOG.old.N: RocksDB's text log; N is a timestamp
	WriteStats              // CAMBIUM-LEDGER: cumulative write statistics
	GarbageMap              // CAMBIUM-DEAD: the map of dead records in blob files
	CloseRecord             // CAMBIUM-CLOSED: the lengths of the manifest and the WAL at a clean close
	Mirror                  // CAMBIUM-MIRROR: a copy of the active manifest, for repairs
	Reserve                 // CAMBIUM-RESERVE: zeros that hold disk space for deletes and recovery
	OptionsCopy             // CAMBIUM-OPTIONS: a copy of the last OPTIONS file that Cambium wrote
	Backlog                 // CAMBIUM-BACKLOG: unsynced writes that may not be in the WAL yet
	DroppedTail             // CAMBIUM-DROPPED-TAIL: empty; recovery may have dropped synced writes
	Repaired                // CAMBIUM-REPAIRED: the blob files whose damaged records a repair has made garbage
)

// LostDir is the subdirectory that holds damaged files, which are never deleted. RocksDB's repair
// uses the same name.
const LostDir = "lost"

// OptionsChecksumPrefix starts each part of an OPTIONS file that Cambium has written. The rest of
// the line is the checksum and the length of the part. RocksDB reads the line as a comment.
const OptionsChecksumPrefix = "#cambium.file_crc32="

// ImportDir is the subdirectory in which kvctl db import builds a database. A directory that has it
// and no CURRENT holds an unfinished import.
const ImportDir = "CAMBIUM-IMPORTING"

// RestoreMarker is a file that exists, and is locked, while a restore fills a directory. CURRENT is
// written last, so the marker without CURRENT means that the restore is unfinished.
const RestoreMarker = "CAMBIUM-RESTORING"

// BackupFilesDir is the subdirectory of a backup directory that holds the tables and blob files.
const BackupFilesDir = "backup-files"

// BelongsToVolume reports whether a directory with this entry still counts as empty. File systems
// create such entries in the root of a new volume.
func BelongsToVolume(name string) bool {
	return slices.Contains([]string{"lost+found", ".snapshot", ".zfs", ".DS_Store"}, name)
}

var typeNames = [...]string{"unknown", "table", "blob", "log", "manifest", "options", "temp", "current",
	"identity", "lock", "infolog", "ledger", "dead", "closed", "mirror", "reserve", "options-copy", "backlog", "dropped-tail", "repaired"}

// String returns the lower-case name of the type.
func (t Type) String() string {
	if int(t) < len(typeNames) {
		return typeNames[t]
	}
	return fmt.Sprintf("type(%d)", uint8(t))
}

const oldInfoLog = "LOG.old."

// Base returns the base name of the file with the given type and number. Types without a file
// number ignore num, except that for InfoLog, 0 selects LOG and any other number selects LOG.old.N.
// For Unknown, Base returns the empty string.
func Base(t Type, num uint64) string {
	switch t {
	case Table:
		return fmt.Sprintf("%06d.sst", num)
	case Blob:
		return fmt.Sprintf("%06d.blob", num)
	case Log:
		return fmt.Sprintf("%06d.log", num)
	case Temp:
		return fmt.Sprintf("%06d.dbtmp", num)
	case Manifest:
		return fmt.Sprintf("MANIFEST-%06d", num)
	case Options:
		return fmt.Sprintf("OPTIONS-%06d", num)
	case Current:
		return "CURRENT"
	case Identity:
		return "IDENTITY"
	case LockFile:
		return "LOCK"
	case InfoLog:
		if num == 0 {
			return "LOG"
		}
		return oldInfoLog + strconv.FormatUint(num, 10)
	case WriteStats:
		return "CAMBIUM-LEDGER"
	case Reserve:
		return "CAMBIUM-RESERVE"
	case Repaired:
		return "CAMBIUM-REPAIRED"
	case GarbageMap:
		return "CAMBIUM-DEAD"
	case CloseRecord:
		return "CAMBIUM-CLOSED"
	case Mirror:
		return "CAMBIUM-MIRROR"
	case OptionsCopy:
		return "CAMBIUM-OPTIONS"
	case Backlog:
		return "CAMBIUM-BACKLOG"
	case DroppedTail:
		return "CAMBIUM-DROPPED-TAIL"
	}
	return ""
}

// Path returns the path of file num of type t in dir.
func Path(dir string, t Type, num uint64) string { return Join(dir, Base(t, num)) }

// Join returns the path of the file base in dir. Unlike path.Join, it does not clean dir.
func Join(dir, base string) string {
	if dir == "" || strings.HasSuffix(dir, "/") {
		return dir + base
	}
	return dir + "/" + base
}

// Parse returns the type and number of a file from its base name. It accepts only canonical names,
// for which Base(t, num) equals base, and so rejects "7.sst". A caller that rebuilds the name
// therefore always opens or removes the file that it listed.
func Parse(base string) (t Type, num uint64, ok bool) {
	t, digits := split(base)
	if digits != "" {
		var err error
		if num, err = strconv.ParseUint(digits, 10, 64); err != nil {
			return Unknown, 0, false
		}
	}
	if t == Unknown || Base(t, num) != base {
		return Unknown, 0, false
	}
	return t, num, true
}

// split infers the type from the fixed part of a name and returns the rest, without checking that
// it consists of digits.
func split(base string) (t Type, digits string) {
	switch base {
	case "CURRENT":
		return Current, ""
	case "IDENTITY":
		return Identity, ""
	case "LOCK":
		return LockFile, ""
	case "LOG":
		return InfoLog, ""
	case "CAMBIUM-LEDGER":
		return WriteStats, ""
	case "CAMBIUM-RESERVE":
		return Reserve, ""
	case "CAMBIUM-REPAIRED":
		return Repaired, ""
	case "CAMBIUM-DEAD":
		return GarbageMap, ""
	case "CAMBIUM-CLOSED":
		return CloseRecord, ""
	case "CAMBIUM-MIRROR":
		return Mirror, ""
	case "CAMBIUM-OPTIONS":
		return OptionsCopy, ""
	case "CAMBIUM-BACKLOG":
		return Backlog, ""
	case "CAMBIUM-DROPPED-TAIL":
		return DroppedTail, ""
	}
	for _, p := range [...]struct {
		prefix string
		t      Type
	}{{"MANIFEST-", Manifest}, {"OPTIONS-", Options}, {oldInfoLog, InfoLog}} {
		if rest, found := strings.CutPrefix(base, p.prefix); found {
			return p.t, rest
		}
	}
	rest, suffix, found := strings.Cut(base, ".")
	if !found {
		return Unknown, ""
	}
	switch suffix {
	case "sst":
		return Table, rest
	case "blob":
		return Blob, rest
	case "log":
		return Log, rest
	case "dbtmp":
		return Temp, rest
	}
	return Unknown, ""
}
