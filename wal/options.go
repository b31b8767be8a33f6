package wal

import (
	"fmt"
	"log/slog"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Policy selects the durability guarantee of Commit. With Options.BacklogPath, a killed process
// loses no committed record under any policy.
type Policy uint8

const (
	// PerWrite guarantees that the record is durable when Commit returns nil.
	PerWrite Policy = iota
	// PerSecond guarantees that a power failure loses at most the last second of committed records.
	// Commit blocks only while the oldest unsynced commit is more than a second old.
	PerSecond
	// None never makes Commit wait for I/O. A power failure can lose every record that is not
	// durable.
	None
)

// String returns the policy's name.
func (p Policy) String() string {
	switch p {
	case PerWrite:
		return "per-write"
	case PerSecond:
		return "per-second"
	case None:
		return "none"
	}
	return fmt.Sprintf("Policy(%d)", uint8(p))
}

// Position identifies the point in the log after the first Records records of a segment. Positions
// are ordered by Segment and then by Records.
type Position struct {
	Segment uint64
	Records int64
}

// After reports whether p is later in the log than q.
func (p Position) After(q Position) bool {
	return p.Segment > q.Segment || (p.Segment == q.Segment && p.Records > q.Records)
}

// Options configures a Log. FS, Dir, FileName and Padding are required.
type Options struct {
	FS  vfs.FS
	Dir string
	// FileName returns the base name of a segment's file in Dir.
	FileName func(num uint64) string

	// SegmentBytes is the expected size of a segment. The default is 64 MiB. The log preallocates a
	// file as it fills: it starts with 1 MiB and adds a quarter, or 1 to 8 MiB, at a time.
	// It preallocates beyond SegmentBytes only if the segment outgrows that size.
	SegmentBytes int64
	// MaxRecycled is the number of released segment files to keep for reuse. If it is 0, they are
	// removed immediately. A kept file occupies disk space, but its blocks have been written
	// before, so syncs are cheap without zeroing the file ahead of the log. Only synchronous
	// commits benefit, so the log keeps a file only if a Commit waited for it to be synced.
	MaxRecycled int
	// MaxBacklog, if not nil, returns the limit on the bytes of records that wait in memory for a
	// slow device. Append blocks beyond that. The default and the maximum is 8 MiB.
	MaxBacklog func() int64
	// BacklogPath, if not empty, names the backlog file in BacklogFS. The log replaces any existing
	// file when the first record is appended with a policy other than PerWrite.
	BacklogPath string
	BacklogFS   vfs.FS

	// LowSpace, if not nil, reports that disk space is scarce. The log then neither zeroes blocks
	// ahead of its records nor extends the backlog file beyond 32 KiB.
	LowSpace func() bool

	// Remove removes an obsolete file, either immediately or later. The default is FS.Remove.
	Remove func(path string) error

	// Padding returns the payload of a padding record, which readers must recognize and skip. The
	// payload must have exactly size bytes, and size is at least MinPadding. last holds up to the
	// first 64 bytes of the preceding record. syncedTo is the offset below which the segment is
	// durable. Padding is called with the log's mutex held.
	Padding    func(size int, last []byte, syncedTo int64) []byte
	MinPadding int

	// Compress stores each record as zstd frames, like RocksDB's wal_compression. Records must not
	// exceed MaxRecord bytes. Records appended with PerWrite are wrapped in zstd frames but not
	// compressed, because a caller is waiting and the write takes at least a page anyway.
	Compress bool
	// Merge combines two consecutive records by appending rec to dst. It returns false if they
	// cannot form one record. The result must not be longer than dst and rec together. If Merge is
	// nil, records are never merged.
	Merge func(dst, rec []byte) (merged []byte, ok bool)

	// OnWrite, if not nil, is called with the size of each write to a segment file, including
	// padding, and with the bytes of the backlog file that the kernel will write. Those are
	// approximate, especially before Linux 6.5. It must be safe for concurrent use.
	OnWrite func(bytes int64)
	// OnFail, if not nil, is called once, in a new goroutine, when the log fails. It lets the owner
	// notice a failed background write, for which no caller is waiting.
	OnFail func()
	// Logger receives infrequent warnings and errors. If it is nil, they are discarded.
	Logger *slog.Logger
	// Now is the clock for the time limits of PerSecond and None. The default is time.Now.
	Now func() time.Time
}

// Metrics holds the log's counters. All but Backlog are cumulative since Create.
type Metrics struct {
	Records      uint64 // records appended, excluding padding
	RecordBytes  uint64 // total length of those records, excluding framing
	Bytes        uint64 // bytes written to files: records, headers, padding and zeros
	paddingBytes uint64 // part of Bytes that is padding records, including their headers
	zeroBytes    uint64 // part of Bytes that is zeros written ahead of the log
	writes       uint64 // calls to File.WriteAt
	Syncs        uint64 // calls to File.Sync

	SyncTime time.Duration // total duration of those calls

	Groups         uint64 // syncs that at least one Commit waited for
	GroupedCommits uint64 // Commit calls that waited for those syncs
	MaxGroup       uint64 // most Commit calls served by one sync

	Segments uint64 // segments started
	recycled uint64 // segments that reused the file of a released segment
	Stalls   uint64 // Append calls that blocked because the backlog was full
	// StallTime is the total duration of those stalls, and LongestStall is the longest one.
	StallTime, LongestStall time.Duration
	Backlog                 int64 // current size of the records that are not completely written, in bytes
}
