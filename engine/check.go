package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/tablecache"
)

// CheckReport is the result of CheckWith.
type CheckReport struct {
	// Tables and Blobs are the numbers of tables and blob files that were verified.
	Tables, Blobs   int
	Entries         uint64 // entries in tables
	Bytes           int64  // total size of the verified files
	ReplayedEntries int    // entries that exist only in the WAL
	// DroppedTails lists the torn tails that recovery ignores. They are not Problems, because a
	// crash can leave them.
	DroppedTails []DroppedTail
	// Problems has one error for each problem found. It is empty if the database is intact.
	Problems []error

	lostOperator bool // Family.hasLostOperator is true for some family
}

// Check verifies the database in dir without modifying it. It opens the database read-only, replays
// the WAL, and reads every table and blob file. It verifies checksums, key order, entry counts,
// filters and the consistency of the manifest.
//
// Check returns nil if the database is intact. Otherwise it returns all the problems, combined with
// errors.Join, or the error that prevented the check.
func Check(dir string) error {
	r, err := CheckWith(context.Background(), dir, nil, nil)
	if err != nil {
		return err
	}
	return errors.Join(r.Problems...)
}

// CheckWith is like Check, but can be cancelled and returns a report. opts may be nil. If progress
// is not nil, CheckWith calls it after each file with the file's name, the number of files done and
// the total.
//
// Corruption is reported in CheckReport.Problems, even if it prevents opening the database. An
// error means that the check could not be completed. If a concurrent writer changes the database
// during a check that finds problems, CheckWith starts over. After 20 attempts it reports the
// problems that the last two have in common. If there are none, its error asks the caller to try
// again. It skips the files that the writer deletes meanwhile. DB.Verify is more reliable while the
// database is being written.
func CheckWith(ctx context.Context, dir string, opts *Options, progress func(file string, done, total int)) (*CheckReport, error) {
	var previous []error // the problems of the previous attempt
	for attempt := 1; ; attempt++ {
		db, err := OpenReadOnly(dir, opts)
		if err != nil {
			if errors.Is(err, ErrCorruption) {
				return &CheckReport{Problems: []error{err}}, nil
			}
			return nil, err
		}
		r, err := db.check(ctx, progress)
		err = cmp.Or(db.panicked.err(), err)
		suspect := errors.Is(err, tablecache.ErrSuperseded) || (err == nil && len(r.Problems) > 0)
		changed := suspect && db.manifestChanged()
		db.Close()
		switch {
		case !changed && err != nil:
			return nil, err
		case !changed:
			return r, nil
		case attempt == maxReadOnlyAttempts:
			if r.Problems = commonProblems(r.Problems, previous); len(r.Problems) == 0 {
				return nil, fmt.Errorf("check %s: %w", dir, errKeepsChanging)
			}
			return r, nil
		}
		previous = r.Problems
	}
}

// commonProblems returns the problems in a that are also in b.
func commonProblems(a, b []error) []error {
	return slices.DeleteFunc(a, func(p error) bool {
		return !slices.ContainsFunc(b, func(q error) bool { return p.Error() == q.Error() })
	})
}

// check verifies the files of db, which is open read-only. If it fails, the report has the problems
// that it had found by then.
func (db *DB) check(ctx context.Context, progress func(file string, done, total int)) (*CheckReport, error) {
	v := db.newVerifier(ctx, -1)
	v.progress, v.report.DroppedTails = progress, db.tails.list
	v.report.lostOperator = slices.ContainsFunc(db.families.all(), (*Family).hasLostOperator)
	for _, g := range db.loadMemtableGroups() {
		for _, m := range g.members {
			v.report.ReplayedEntries += m.Count()
		}
	}
	err := v.verifyFiles()
	return &v.report, err
}

// punchableBlobFiles returns the blob files that may have holes: those with garbage whose records
// are large enough for hole punching.
func punchableBlobFiles(vs ...*manifest.Version) map[uint64]bool {
	nums := make(map[uint64]bool)
	for _, v := range vs {
		for num, b := range v.Blobs {
			if b.GarbageCount > 0 && compaction.ShouldPunchHoles(b) {
				nums[num] = true
			}
		}
	}
	return nums
}

// checkReferences compares the blob references in the tables with the manifest's count of live
// values in each blob file. Tables written by RocksDB do not list their references. If there are
// such tables, only an excess of references is an error.
func checkReferences(v *manifest.Version) error {
	refs := make(map[uint64]manifest.BlobRef)
	all := true
	for _, tables := range v.Levels {
		for _, t := range tables {
			all = all && t.Stats.BlobRefsKnown
			for _, r := range t.Stats.BlobRefs {
				was := refs[r.Num]
				refs[r.Num] = manifest.BlobRef{Num: r.Num, Count: was.Count + r.Count, Bytes: was.Bytes + r.Bytes}
			}
		}
	}
	for num := range v.Blobs {
		if _, ok := refs[num]; !ok {
			refs[num] = manifest.BlobRef{Num: num}
		}
	}
	var errs []error
	for _, num := range slices.Sorted(maps.Keys(refs)) {
		r, count, bytes := refs[num], uint64(0), uint64(0)
		if b := v.Blobs[num]; b != nil {
			count, bytes = b.Count-b.GarbageCount, b.Bytes-b.GarbageBytes
		}
		if r.Count > count || r.Bytes > bytes || (all && (r.Count < count || r.Bytes < bytes)) {
			errs = append(errs,
				errorf(ErrCorruption, "corruption: tables refer to %d values (%d bytes) in %s, but the manifest counts %d live values (%d bytes)",
					r.Count, r.Bytes, filename.Base(filename.Blob, num), count, bytes))
		}
	}
	return errors.Join(errs...)
}
