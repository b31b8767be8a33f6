package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
)

// Repair makes the damaged database in dir usable again, and reports the keys that may have been
// affected. opts may be nil. The database must not be open for writing. Repair changes nothing if
// the database is intact.
//
// Repair rebuilds a lost or damaged manifest or CURRENT file and a damaged OPTIONS file, and keeps
// every readable table block, blob value and WAL record. It moves damaged files into the
// subdirectory "lost" and never deletes them. A key whose blob value is damaged is deleted. The
// repaired database passes Check.
//
// Every key that is missing afterwards, shows an older value, or reappears although it was deleted
// lies in one of RepairReport.Ranges. So does a key that has lost a merge operand. All other keys
// are unchanged. No operand is applied twice. If Repair cannot rule that out, because RocksDB's
// manifest and LOG files are both lost, it changes nothing and returns ErrUnsupported.
//
// Repair covers all column families, and needs the comparators in opts, but no merge operators. If
// the manifest has lost a family, Repair recreates it, as "recovered-ID" if its name is unknown. If
// its merge operator is unknown too, the database opens, but reads of the keys with operands fail
// until the options supply one.
//
// Repair may be interrupted at any point. The next call finishes the work and reports the ranges of
// both calls. It needs free disk space for a copy of each damaged file and of the tables that refer
// to a damaged blob file. If it has to guess the tree, it needs space for a copy of all tables.
//
// Like Open, Repair returns ErrLocked or ErrUnsupported. It returns ErrNotDatabase if dir has no
// trace of a database. An unreadable sector in a table or blob file is damage, as it is for an
// open database. An unreadable sector in a file that Open can rebuild is also damage. Repair
// returns any other I/O error.
func Repair(dir string, opts *Options) (*RepairReport, error) {
	return RepairWith(context.Background(), dir, opts, RepairOptions{})
}

// RepairOptions configures RepairWith.
type RepairOptions struct {
	// DryRun reports the result of a repair without changing or creating any file.
	DryRun bool
	// AssumeCleanClose asserts that RocksDB has left no obsolete table behind, so that Repair needs
	// no LOG file. If that is wrong, merge operands may be applied twice.
	AssumeCleanClose bool
}

// RepairWith is like Repair, but can be cancelled and has options.
func RepairWith(ctx context.Context, dir string, opts *Options, o RepairOptions) (*RepairReport, error) {
	report, err := repair(ctx, dir, opts, o)
	if err != nil {
		return nil, fmt.Errorf("repair %s: %w", dir, classify(err))
	}
	return report, nil
}

func repair(ctx context.Context, dir string, opts *Options, o RepairOptions) (*RepairReport, error) {
	db, err := newDB(dir, opts, true)
	if err != nil {
		return nil, err
	}
	defer db.abortOpen()
	_, err = db.fs.Stat(filename.Path(dir, filename.LockFile, 0))
	switch {
	case errors.Is(err, fs.ErrNotExist) && o.DryRun:
		err = nil
	case errors.Is(err, fs.ErrNotExist):
		// Locking creates the file, so first find out whether there is anything to repair.
		trial := o
		trial.DryRun = true
		if report, err := repair(ctx, dir, &db.opts, trial); err != nil || len(report.Problems) == 0 {
			return report, err
		}
		err = db.lockDir()
	case err == nil:
		err = db.lockDir()
	}
	if err != nil {
		return nil, err
	}
	r := &repairer{ctx: ctx, db: db, opts: o, blobs: map[uint64]*repairBlob{}, aside: map[string]bool{}}
	report, err := r.run()
	return report, cmp.Or(db.panicked.err(), err)
}

// repairer holds the state of one repair, which has these steps:
//
//  1. Find the newest intact state of the tree in the manifest or its mirror (loadTree).
//  2. Check the database. If it is intact, stop.
//  3. Decide whether that state has lost edits, and which other tables are then needed
//     (chooseTables).
//  4. Verify each table and blob file. Replace a damaged table, or one that refers to a damaged
//     blob file, by a table with its readable entries, in the same place in the tree.
//  5. If the WAL is damaged, flush its readable records.
//  6. If step 3 added tables, their place in the tree is unknown. Merge all tables by sequence
//     number (mergeTables).
//  7. Link the damaged files into the lost directory, and save the report there as pending.
//  8. Write a new manifest and point CURRENT to it. This commits the repair.
//  9. Remove the replaced files, check the database, and rename the pending report.
//
// Up to step 8, a repair only adds files, so the next one finds the same damage. From then on the
// damage is gone, but the next repair returns the pending report.
//
// The guarantee rests on one invariant. A committed state of the tree, together with all WAL
// records from its log number on, has the right result for every key, whether or not later edits
// exist. A key can thus be wrong only if it lies in an unreadable part of that state or in a table
// that step 3 added, or if WAL records are missing.
type repairer struct {
	ctx    context.Context
	db     *DB // read-only with the Set from loadTree, except in an onlineRepairer
	opts   RepairOptions
	dir    *dbdir.Listing
	report RepairReport

	tree        *manifest.Salvaged  // its Set is nil if no manifest is readable
	treeFile    string              // the file that tree comes from
	treeIsStale bool                // treeFile is a manifest that CURRENT does not name, so it may be an old one
	closed      sidecar.CloseRecord // zero unless it belongs to tree
	complete    bool                // tree's file shows no sign of having lost edits
	confirmed   bool                // a second file proves that tree has lost no edits
	guessing    bool                // nothing bounds the differences between tree and the lost state
	merging     bool                // tables has members that are not in tree
	orderErr    error               // set if an unnamed table's comparator differs from the default family's
	lastSeq     uint64

	tables     []*repairTable
	blobs      map[uint64]*repairBlob
	aside      map[string]bool // files to move to the lost directory
	created    []string        // tables and blob files that this repair has written
	replaced   []string        // intact files whose entries are all in new tables
	rangeLimit int             // see addRange
	losses     int             // the number of ranges before any were joined
}

func (r *repairer) run() (_ *RepairReport, err error) {
	if r.dir, err = dbdir.List(r.db.fs, r.db.dir); err != nil {
		return nil, dberr.ExplainUnreadable(err, r.db.dir)
	}
	if exists, err := r.dir.HoldsDatabase(); err != nil && !errors.Is(err, ErrCorruption) {
		return nil, err
	} else if err == nil && !exists {
		return nil, errorf(ErrNotDatabase, "%s holds no database: check the path", r.db.dir)
	}
	if err := r.db.loadManifestWith(r.dir, true, r.loadTree); err != nil {
		return nil, err
	}
	problems, err := r.check()
	if err != nil {
		return nil, err
	}
	if len(problems) == 0 && r.mirrorIsAhead() {
		problems = append(problems, errors.New("the manifest has lost its last edits"))
	}
	if len(problems) == 0 {
		r.report, r.aside = RepairReport{}, nil
	} else if err := r.salvage(); err != nil {
		r.removeFiles(r.created)
		return nil, err
	} else if len(r.report.Problems) == 0 {
		r.problem(problems[0])
	}
	r.report.Moved = slices.Sorted(maps.Keys(r.aside))
	pending, err := r.addPendingReport()
	if err != nil {
		return nil, err
	}
	if r.opts.DryRun || (len(problems) == 0 && !pending) {
		return &r.report, nil
	}
	if len(problems) > 0 {
		if err := r.commit(); err != nil {
			return nil, err
		}
	}
	return &r.report, r.finishReport()
}

// check returns the damage that CheckWith finds. Unlike Open, it counts intact WAL records after a
// torn one as damage, because a repair can keep them. It also counts a lost merge operator, which
// fails only an open for writing.
func (r *repairer) check() ([]error, error) {
	opts := r.db.opts
	opts.FS = r.db.fs
	report, err := CheckWith(r.ctx, r.db.dir, &opts, nil)
	if r.usesMirror() && (errors.Is(err, ErrUnsupported) || errors.Is(err, ErrInvalidArgument)) {
		return []error{err}, nil // the damaged manifest may list a family that the mirror shows as dropped
	}
	if err != nil {
		return nil, err
	}
	for _, p := range report.Problems {
		if !isRepairable(p) {
			return nil, p
		}
	}
	if err := recordsAfterDamage(report.DroppedTails); err != nil {
		report.Problems = append(report.Problems, err)
	}
	if report.lostOperator {
		report.Problems = append(report.Problems, errors.New("the name of a merge operator is lost: supply the operator in the options of the next Open"))
	}
	return report.Problems, nil
}

// isRepairable reports whether err is about the contents of a file. A read that ends early counts
// as an I/O error, because a repair reads only within the size that the file has.
func isRepairable(err error) bool {
	_, damaged := corrupt.As(err)
	return damaged || (errors.Is(err, ErrCorruption) && !errors.Is(err, io.ErrUnexpectedEOF))
}

// salvage computes the repaired tree and writes its new files.
func (r *repairer) salvage() error {
	r.replaceLostOptions()
	if err := r.repeatLostDrops(); err != nil {
		return err
	}
	walErr := r.checkWAL()
	if walErr != nil && !isRepairable(walErr) {
		return walErr
	}
	if errors.Is(walErr, errStaleManifest) {
		r.lostEdits()
	}
	if err := r.recoverListedFamilies(); err != nil {
		return err
	}
	if err := r.chooseTables(walErr); err != nil {
		return err
	}
	if r.merging {
		firstLogged, err := r.firstLoggedSeq()
		if err != nil {
			return err
		}
		if err := r.readLoggedLineages(); err != nil {
			return err
		}
		r.dropSupersededTables(firstLogged)
		if err := r.checkUnknownInputs(); err != nil {
			return err
		}
	}
	if err := r.verifyBlobs(); err != nil {
		return err
	}
	if walErr != nil || r.merging {
		if err := r.salvageWAL(walErr); err != nil {
			return err
		}
	}
	if err := r.recoverEmptyFamilies(); err != nil {
		return err
	}
	r.leaveOutUnnamedTables()
	r.guessIngestSeqs()
	if err := r.rewriteTables(); err != nil {
		return err
	}
	if r.merging {
		if err := r.mergeTables(); err != nil {
			return err
		}
	}
	r.setAsideUnusedBlobs()
	return nil
}

// commit makes the repaired tree the database's state.
func (r *repairer) commit() error {
	err := r.db.panicked.err()
	if err == nil {
		err = r.keepEvidence()
	}
	if err == nil {
		err = r.saveOptions()
	}
	if err != nil {
		r.removeFiles(r.created)
		return err
	}
	db, state := r.db, r.newState()
	set, err := manifest.Install(db.fs, db.dir, state, db.orders...)
	if err != nil {
		return err
	}
	delete(r.aside, filename.Base(filename.Current, 0)) // Install has replaced it
	live := map[string]bool{}
	for _, name := range stateFiles(state...) {
		live[name] = true
	}
	unused := slices.DeleteFunc(r.created, func(name string) bool { return live[name] })
	r.removeFiles(slices.Concat(unused, r.replaced, slices.Collect(maps.Keys(r.aside))))
	// The old record may be hard-linked into a copy of the database.
	r.removeFiles([]string{filename.Base(filename.CloseRecord, 0)})
	if err := writeCloseRecord(db.fs, db.dir, set, r.closed.Log, int64(r.closed.LogBytes)); err != nil {
		return err
	}
	problems, err := r.check()
	if err == nil && len(problems) > 0 {
		err = fmt.Errorf("the database is still damaged, so the disk may be failing: %w", problems[0])
	}
	return err
}

// keepEvidence links the damaged files into the lost directory, and saves the report there.
func (r *repairer) keepEvidence() error {
	for _, name := range slices.Sorted(maps.Keys(r.aside)) {
		if _, err := r.db.linkIntoLost(name); err != nil {
			return fmt.Errorf("keep %s in %s: %w", name, filename.LostDir, err)
		}
	}
	return r.saveReport(pendingReport)
}

// newState returns the repaired tree, with the garbage of each blob file recounted.
func (r *repairer) newState() (state manifest.State) {
	maxFamily, byFamily := r.db.set.MaxColumnFamily(), r.tablesByFamily()
	for _, f := range r.db.families.all() {
		e := *cmp.Or(r.tree.State.Find(f.meta.ID), f.meta.AddEdit())
		e.Added, e.BlobsAdded, e.BlobGarbage = nil, nil, nil
		tables := byFamily[f]
		for _, t := range tables {
			e.Added = append(e.Added, manifest.AddedTable{Level: t.level, Table: t.Table})
		}
		refs := blobRefs(tables)
		for _, num := range slices.Sorted(maps.Keys(refs)) {
			b, live := r.blobs[num].Blob, refs[num]
			e.BlobsAdded = append(e.BlobsAdded, b)
			if live.Count != b.Count {
				e.BlobGarbage = append(e.BlobGarbage, manifest.BlobGarbage{Num: num, Count: b.Count - live.Count, Bytes: b.Bytes - live.Bytes})
			}
		}
		state, maxFamily = append(state, &e), max(maxFamily, f.meta.ID)
	}
	next := r.db.set.NewFileNum()
	state[0].LastSeq, state[0].NextFileNum = &r.lastSeq, &next
	if maxFamily > 0 {
		state[0].MaxColumnFamily = &maxFamily
	}
	return state
}

// tablesByFamily groups the members of r.tables.
func (r *repairer) tablesByFamily() map[*Family][]*repairTable {
	tables := map[*Family][]*repairTable{}
	for _, t := range r.tables {
		tables[t.family] = append(tables[t.family], t)
	}
	return tables
}

// removeFiles removes files that the database does not refer to. It only logs a failure, because
// the next Open removes them too.
func (r *repairer) removeFiles(names []string) {
	for _, name := range names {
		if err := r.db.fs.Remove(filename.Join(r.db.dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			r.db.log.Warn("cannot remove a file that the repair has replaced", "file", name, "err", err)
		}
	}
}

// setAside schedules a file to be moved to the lost directory, if it exists.
func (r *repairer) setAside(name string) {
	if r.exists(name) {
		r.aside[name] = true
	}
}

// exists reports whether the directory had the file when the repair began.
func (r *repairer) exists(name string) bool {
	_, found := slices.BinarySearch(r.dir.Names, name)
	return found
}
