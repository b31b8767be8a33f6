package engine

import (
	"cmp"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/compaction"
)

// WriteStats counts the bytes that the database has written to disk, by cause. It is the basis for
// measuring write amplification.
type WriteStats struct {
	UserBytes int64           // bytes of keys and values written or ingested by the application
	Rows      []WriteStatsRow // non-zero rows, sorted by cause, level and reason
}

// WriteStatsRow is the number of bytes written for one combination of cause, level and reason.
type WriteStatsRow struct {
	// Cause is "wal", "flush", "ingest", "compaction", "blob", "manifest" or "stats". The last
	// stands for the CAMBIUM-LEDGER file, which stores these statistics.
	Cause string
	// Level is the output level of a flush or compaction, and -1 for other causes.
	Level int
	// Reason subdivides the cause. For "compaction" it is a CompactionInfo.Reason. For "blob" it is
	// one of those, "flush", or "dead" for the CAMBIUM-DEAD file. For "ingest" it is "copy" or
	// "rewrite". Otherwise it is empty.
	Reason string
	// Bytes is the number of bytes written.
	Bytes int64
}

// Total returns the bytes written for all causes.
func (l WriteStats) Total() int64 {
	var n int64
	for _, r := range l.Rows {
		n += r.Bytes
	}
	return n
}

// Cause returns the bytes written for one cause, such as "wal".
func (l WriteStats) Cause(cause string) int64 {
	var n int64
	for _, r := range l.Rows {
		if r.Cause == cause {
			n += r.Bytes
		}
	}
	return n
}

// WriteAmplification returns Total divided by UserBytes, or 0 if UserBytes is 0.
func (l WriteStats) WriteAmplification() float64 {
	if l.UserBytes == 0 {
		return 0
	}
	return float64(l.Total()) / float64(l.UserBytes)
}

// Add returns the row-by-row sum of l and other. It modifies neither.
func (l WriteStats) Add(other WriteStats) WriteStats {
	rows := rowBytes{}
	rows.add(l.Rows, 1)
	rows.add(other.Rows, 1)
	return WriteStats{UserBytes: l.UserBytes + other.UserBytes, Rows: rows.sorted()}
}

// Sub returns the row-by-row difference between l and an earlier reading of the same statistics. It
// modifies neither.
func (l WriteStats) Sub(earlier WriteStats) WriteStats {
	rows := rowBytes{}
	rows.add(l.Rows, 1)
	rows.add(earlier.Rows, -1)
	return WriteStats{UserBytes: l.UserBytes - earlier.UserBytes, Rows: rows.sorted()}
}

// rowBytes maps a row, with its Bytes field zeroed, to its byte count.
type rowBytes map[WriteStatsRow]int64

// add adds the rows to b if sign is 1, and subtracts them if sign is -1.
func (b rowBytes) add(rows []WriteStatsRow, sign int64) {
	for _, r := range rows {
		n := r.Bytes
		r.Bytes = 0
		b[r] += sign * n
	}
}

// sorted returns the non-zero rows, sorted by cause, level and reason.
func (b rowBytes) sorted() []WriteStatsRow {
	var rows []WriteStatsRow
	for r, n := range b {
		r.Bytes = n
		if n != 0 {
			rows = append(rows, r)
		}
	}
	slices.SortFunc(rows, func(x, y WriteStatsRow) int {
		return cmp.Or(cmp.Compare(causeOrder(x.Cause), causeOrder(y.Cause)), cmp.Compare(x.Cause, y.Cause),
			cmp.Compare(x.Level, y.Level), cmp.Compare(x.Reason, y.Reason))
	})
	return rows
}

// causeOrder ranks the causes in the order of the write path. Unknown causes, which another version
// may have stored, come last.
func causeOrder(cause string) int {
	causes := []string{"wal", "flush", "ingest", "compaction", "blob", "manifest", "stats"}
	if i := slices.Index(causes, cause); i >= 0 {
		return i
	}
	return len(causes)
}

// writeCounters accumulates the WriteStats of an open database. Every component that writes a file
// reports to it.
type writeCounters struct {
	mu   sync.Mutex // guards the fields below
	user int64
	rows rowBytes
}

func newWriteCounters() *writeCounters { return &writeCounters{rows: rowBytes{}} }

func (l *writeCounters) add(cause string, level int, reason string, n int64) {
	l.mu.Lock()
	l.rows[WriteStatsRow{Cause: cause, Level: level, Reason: reason}] += n
	l.mu.Unlock()
}

func (l *writeCounters) addUser(n int64) {
	l.mu.Lock()
	l.user += n
	l.mu.Unlock()
}

// compactionCost returns the bytes written by the application and the bytes written by compactions,
// including their blob files.
func (l *writeCounters) compactionCost() (user, compacted int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for r, n := range l.rows {
		if r.Cause == "compaction" || (r.Cause == "blob" && r.Reason != compaction.ReasonFlush) {
			compacted += n
		}
	}
	return l.user, compacted
}

func (l *writeCounters) snapshot() WriteStats {
	l.mu.Lock()
	defer l.mu.Unlock()
	return WriteStats{UserBytes: l.user, Rows: l.rows.sorted()}
}

func (l *writeCounters) addTable(level int, reason string, n int64) {
	if reason == compaction.ReasonFlush {
		l.add("flush", 0, "", n)
	} else {
		l.add("compaction", level, reason, n)
	}
}

// ingestCounter returns a function that adds bytes written by an ingest to the write statistics.
func (l *writeCounters) ingestCounter(reason string) func(n int) {
	return func(n int) { l.add("ingest", -1, reason, int64(n)) }
}
