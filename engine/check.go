package engine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/sstable/blob"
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
// during a check that finds problems, CheckWith starts over, for up to 20 attempts.
func CheckWith(ctx context.Context, dir string, opts *Options, progress func(file string, done, total int)) (*CheckReport, error) {
	for attempt := 1; ; attempt++ {
		db, err := OpenReadOnly(dir, opts)
		if err != nil {
			if errors.Is(err, ErrCorruption) {
				return &CheckReport{Problems: []error{err}}, nil
			}
			return nil, err
		}
		r, err := db.check(ctx, progress)
		retry := err == nil && len(r.Problems) > 0 && attempt < maxReadOnlyAttempts && db.manifestChanged()
		db.Close()
		if !retry {
			return r, err
		}
	}
}

// check verifies the files of db, which is open read-only.
func (db *DB) check(ctx context.Context, progress func(file string, done, total int)) (*CheckReport, error) {
	rs, _, err := db.loadReadStateAndSeq()
	if err != nil {
		return nil, err
	}
	defer rs.unref()
	r := &CheckReport{ReplayedEntries: rs.mem.Count(), DroppedTails: db.droppedTails}
	for _, m := range rs.immutable {
		r.ReplayedEntries += m.Count()
	}
	problem := func(err error) {
		if err != nil {
			r.Problems = append(r.Problems, classify(err))
		}
	}
	problem(rs.version.Check())
	problem(checkReferences(rs.version))
	total := len(rs.version.Blobs)
	for _, level := range rs.version.Levels {
		total += len(level)
	}
	done := 0
	step := func(name string) {
		if done++; progress != nil {
			progress(name, done, total)
		}
	}
	for level, tables := range rs.version.Levels {
		for _, t := range tables {
			name := filename.Base(filename.Table, t.Num)
			tr, err := db.tables.acquire(t)
			if err != nil {
				problem(err)
				step(name)
				continue
			}
			stats, err := tr.VerifyEach(ctx, db.checkBlobIndex)
			tr.release()
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
			if err != nil {
				problem(fmt.Errorf("level %d: %w", level, err))
			}
			r.Tables++
			r.Entries += stats.Entries
			r.Bytes += int64(t.Size)
			step(name)
		}
	}
	dead, _, err := db.findDeadRecords(ctx, rs.version, punchableBlobFiles(rs.version))
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	problem(err)
	for num, b := range rs.version.Blobs {
		name := filename.Base(filename.Blob, num)
		br, err := db.tables.blob(num)
		if err == nil {
			_, err = br.Verify(ctx, dead[num])
		}
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		problem(err)
		r.Blobs++
		r.Bytes += int64(b.Bytes)
		step(name)
	}
	return r, nil
}

// checkBlobIndex verifies that an entry's blob reference, if it is one, fits its blob file. This
// detects damage to the file's header, which has no checksum.
func (db *DB) checkBlobIndex(key ikey.Key, value []byte) error {
	if key.Kind() != ikey.KindBlobIndex {
		return nil
	}
	idx, err := blob.DecodeIndex(value)
	if err != nil {
		return fmt.Errorf("key %s: %w", quoteKey(key.User), err)
	}
	r, err := db.tables.blob(idx.File)
	if err != nil {
		return missingFile(err, filename.Base(filename.Blob, idx.File))
	}
	return r.CheckIndex(key.User, idx)
}

// punchableBlobFiles returns the blob files that may have holes: those with garbage whose records
// are large enough for hole punching.
func punchableBlobFiles(v *manifest.Version) map[uint64]bool {
	nums := make(map[uint64]bool)
	for num, b := range v.Blobs {
		if b.GarbageCount > 0 && compaction.ShouldPunchHoles(b) {
			nums[num] = true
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
		if r.Count > count || r.Bytes > bytes || all && (r.Count < count || r.Bytes < bytes) {
			errs = append(errs, errorf(ErrCorruption, "corruption: tables refer to %d values (%d bytes) in %s, but the manifest counts %d live values (%d bytes)",
				r.Count, r.Bytes, filename.Base(filename.Blob, num), count, bytes))
		}
	}
	return errors.Join(errs...)
}
