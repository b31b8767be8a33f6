package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
)

// RepairReport is the result of Repair. It is the zero value if the database was intact.
type RepairReport struct {
	// Problems describes the damage that was found.
	Problems []string
	// Ranges covers every key that the damage may have affected. The ranges are sorted by Start and
	// may overlap. If there are none, the repair has lost nothing.
	Ranges []LostRange
	// Moved lists the files that were moved to the subdirectory "lost". A file gets a numeric
	// suffix there if its name is taken.
	Moved []string
	// SavedAs is the path of a JSON copy of this report, relative to the database directory. It is
	// empty after a dry run.
	SavedAs string `json:"-"`
}

// LostRange is a range of keys [Start, End) in which a key may be missing, may have an older value,
// or may have reappeared although it was deleted. A nil Start or End is unbounded, as in
// IterOptions. The range of a single key k ends at k followed by a zero byte. In a column family
// with a Comparator, a range is always unbounded.
type LostRange struct {
	// Family is the name of the column family, or empty if the range applies to all of them.
	Family     string `json:",omitempty"`
	Start, End []byte
	File       string // the damaged or missing file
	Reason     string
}

// Contains reports whether key lies in the range.
func (l LostRange) Contains(key []byte) bool {
	return bytes.Compare(l.Start, key) <= 0 && (l.End == nil || bytes.Compare(key, l.End) < 0)
}

// These are the values of LostRange.Reason.
const (
	lostTable     = "the table is missing or has been replaced"
	lostBlocks    = "table blocks are unreadable"
	lostRangeDels = "the table's range deletions are unreadable, so deleted keys may reappear"
	lostValue     = "the value is unreadable, so the key was deleted"
	lostWrites    = "WAL records are unreadable, and their keys are unknown"
	lostPlace     = "the manifest has lost the edit that would show whether this table is live"
	lostTree      = "the tree was guessed from the files, so obsolete or missing tables go unnoticed"
	lostFamily    = "the table was left out, because only the lost manifest recorded its column family"
	lostDrop      = "the manifest has lost the edit that dropped this column family"
	lostReport    = "the report of an interrupted repair is unreadable"
)

// maxLostRanges is the number of ranges above which neighbors from the same file are joined. It
// bounds the memory that the loss of a large blob file takes.
const maxLostRanges = 1 << 16

func (r *repairer) problem(err error) { r.report.Problems = append(r.report.Problems, err.Error()) }

// addRange reports [start, end) of f as affected, unless it is empty. A nil f stands for all column
// families.
func (r *repairer) addRange(f *Family, start, end []byte, file, reason string) {
	family := ""
	if f != nil {
		family = f.meta.Name
		if f.meta.Order != ikey.Bytewise {
			start, end = nil, nil
		}
	}
	if end != nil && bytes.Compare(start, end) >= 0 {
		return
	}
	r.losses++
	r.report.Ranges = append(r.report.Ranges, LostRange{Family: family, Start: bytes.Clone(start), End: bytes.Clone(end), File: file, Reason: reason})
	if len(r.report.Ranges) > max(maxLostRanges, r.rangeLimit) {
		r.report.Ranges = joinNeighbors(r.report.Ranges)
		r.rangeLimit = len(r.report.Ranges) * 3 / 2
	}
}

// joinNeighbors replaces pairs of consecutive ranges that have the same cause by one range that
// covers both. It reuses the slice.
func joinNeighbors(ranges []LostRange) []LostRange {
	cause := func(a, b LostRange) int {
		return cmp.Or(cmp.Compare(a.Family, b.Family), cmp.Compare(a.File, b.File), cmp.Compare(a.Reason, b.Reason))
	}
	slices.SortFunc(ranges, func(a, b LostRange) int { return cmp.Or(cause(a, b), bytes.Compare(a.Start, b.Start)) })
	out := ranges[:0]
	for i := 0; i < len(ranges); i++ {
		l := ranges[i]
		if i+1 < len(ranges) && cause(l, ranges[i+1]) == 0 {
			i++
			if end := ranges[i].End; end == nil || !l.Contains(end) {
				l.End = end
			}
		}
		out = append(out, l)
	}
	return out
}

// pendingReport is the name in the lost directory of a report that no caller has received yet.
const pendingReport = "REPAIR-PENDING"

func (r *repairer) lostPath(name string) string {
	return filename.Join(r.db.dir, path.Join(filename.LostDir, name))
}

// addPendingReport merges the report of an interrupted repair into r.report, and sorts the result.
func (r *repairer) addPendingReport() (found bool, err error) {
	b, err := vfs.ReadFile(r.db.fs, r.lostPath(pendingReport), math.MaxInt64)
	if found = err == nil; !found && !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	var earlier RepairReport
	if found {
		if err := sidecar.DecodeJSON(pendingReport, reportFormat, b, &earlier); err != nil {
			r.problem(err)
			r.addRange(nil, nil, nil, pendingReport, lostReport)
		}
	}
	p := &r.report
	p.Problems = append(p.Problems, earlier.Problems...)
	p.Moved = append(p.Moved, earlier.Moved...)
	p.Ranges = append(p.Ranges, earlier.Ranges...)
	p.normalize()
	return found, nil
}

// normalize sorts the lists, and removes duplicates.
func (p *RepairReport) normalize() {
	p.Problems = slices.Compact(slices.Sorted(slices.Values(p.Problems)))
	p.Moved = slices.Compact(slices.Sorted(slices.Values(p.Moved)))
	order := func(a, b LostRange) int {
		return cmp.Or(bytes.Compare(a.Start, b.Start), bytes.Compare(a.End, b.End), cmp.Compare(a.Family, b.Family),
			cmp.Compare(a.File, b.File), cmp.Compare(a.Reason, b.Reason))
	}
	slices.SortFunc(p.Ranges, order)
	p.Ranges = slices.CompactFunc(p.Ranges, func(a, b LostRange) bool { return order(a, b) == 0 })
}

// RepairReports returns the reports that earlier repairs have saved in the subdirectory "lost" of
// dir, including that of an interrupted repair. A program can use them to find the affected keys
// after a crash. A report that is damaged itself covers all keys. opts may be nil, and the database
// may be open.
func RepairReports(dir string, opts *Options) (reports []RepairReport, err error) {
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	names, err := o.FS.List(path.Join(dir, filename.LostDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list the repair reports of %s: %w", dir, err)
	}
	for _, name := range names {
		if !strings.HasPrefix(name, "REPAIR-") {
			continue
		}
		var report RepairReport
		b, err := vfs.ReadFile(o.FS, path.Join(dir, filename.LostDir, name), math.MaxInt64)
		if err != nil {
			return nil, fmt.Errorf("read a repair report of %s: %w", dir, err)
		}
		if err := sidecar.DecodeJSON(name, reportFormat, b, &report); err != nil {
			report = RepairReport{Problems: []string{err.Error()}, Ranges: []LostRange{{File: name, Reason: lostReport}}}
		}
		report.SavedAs = path.Join(filename.LostDir, name)
		reports = append(reports, report)
	}
	return reports, nil
}

const reportFormat = "cambium-repair 1"

// saveReport makes r.report durable, in a file of the lost directory.
func (r *repairer) saveReport(name string) error {
	b, err := sidecar.EncodeJSON(reportFormat, r.report)
	if err != nil {
		return err
	}
	lost := r.lostPath("")
	if err := r.db.fs.MkdirAll(lost); err != nil {
		return err
	}
	if err := r.db.fs.SyncDir(r.db.dir); err != nil {
		return err
	}
	_ = r.db.fs.Remove(filename.Path(lost, filename.Temp, 0)) // left by an interrupted repair
	return filename.Publish(r.db.fs, lost, name, 0, b)
}

// finishReport gives the pending report its final name. The rename is the last operation of a
// repair and is not synced, so that no failure can follow it. After a crash, the next repair may
// therefore return the report again.
func (r *repairer) finishReport() error {
	// An interrupted repair may have replaced CURRENT without making that durable.
	if err := r.db.fs.SyncDir(r.db.dir); err != nil {
		return err
	}
	num, err := filename.ReadCurrent(r.db.fs, r.db.dir)
	if err != nil {
		return err
	}
	name := fmt.Sprintf("REPAIR-%06d", num)
	r.report.SavedAs = path.Join(filename.LostDir, name)
	return r.db.fs.Rename(r.lostPath(pendingReport), r.lostPath(name))
}
