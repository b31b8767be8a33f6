package engine

import (
	"cmp"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/diskspace"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/tablecache"
)

// openTables opens every table and blob file of the current versions, so that a missing, truncated
// or unsupported file fails Open rather than a later read. It also loads the table statistics that
// compactions and iterators use.
//
// A file that is too damaged to open is only reported, so that the others stay available. But if no
// table can be opened, the cause may be a foreign format, and Open fails before it writes anything.
func (db *DB) openTables() error {
	versions := db.set.All()
	defer versions.Unref()
	var tables, blobs []func() (damage, err error)
	for _, v := range versions {
		f := db.families.byID(v.ID)
		for _, t := range slices.Concat(v.Levels[:]...) {
			tables = append(tables, func() (_, _ error) { return f.checkTableAtOpen(t) })
		}
		for _, num := range slices.Sorted(maps.Keys(v.Blobs)) {
			blobs = append(blobs, func() (_, _ error) { return f.checkBlobAtOpen(num) })
		}
	}
	damage := make([]error, len(tables)+len(blobs))
	errs := make([]error, len(damage))
	var g errgroup.Group
	g.SetLimit(8)
	for i, check := range slices.Concat(tables, blobs) {
		g.Go(func() error {
			damage[i], errs[i] = check()
			return errs[i]
		})
	}
	if g.Wait() != nil {
		return cmp.Or(errs...) // OpenReadOnly compares attempts, so timing must not choose the error
	}
	if len(tables) > 0 && !slices.Contains(damage[:len(tables)], nil) {
		return damage[0]
	}
	for _, err := range damage {
		db.damage.reportCorruption(err)
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	for _, v := range versions { // the replay of the WAL flushes before there are read states
		db.families.byID(v.ID).sizes = diskspace.SizesOf(v)
	}
	db.families.sumSizes()
	return nil
}

// checkTableAtOpen loads the statistics of t. damage is the corruption that prevented that, and err
// is any error that must fail Open.
func (f *Family) checkTableAtOpen(t *manifest.Table) (damage, err error) {
	db := f.db
	name := filename.Base(filename.Table, t.Num)
	info, err := db.fs.Stat(filename.Path(db.dir, filename.Table, t.Num))
	if err != nil {
		return nil, missingFile(err, name)
	}
	if uint64(info.Size()) != t.Size {
		return nil, dberr.WrongFileSize(name, info.Size(), int64(t.Size))
	}
	r, err := db.tables.Acquire(t)
	if err == nil {
		defer r.Release()
		p := r.Properties()
		t.Stats = tablecache.Stats(t, r.Reader)
		err = f.checkForeignTable(t, r.Reader)
		if err == nil && p.NumMergeOperands > 0 {
			err = f.checkOperands(p.MergeOperator)
		}
	}
	if !dberr.IsDamagedFile(err) {
		return nil, err
	}
	// The table cache keeps failing every read of t, so t needs no real statistics.
	t.Stats = manifest.TableStats{Known: true, BlobRefsKnown: t.OldestBlob == 0}
	return err, nil
}

// checkBlobAtOpen is like checkTableAtOpen, for a blob file.
func (f *Family) checkBlobAtOpen(num uint64) (damage, err error) {
	db := f.db
	if _, damage = db.tables.Blob(f.meta.ID, num); damage != nil && !dberr.IsDamagedFile(damage) {
		return nil, missingFile(damage, filename.Base(filename.Blob, num))
	}
	info, err := db.fs.Stat(filename.Path(db.dir, filename.Blob, num))
	if err == nil {
		db.puncher.recordAllocation(num, info)
	}
	return damage, err
}
