package engine

import (
	"context"
	"slices"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
)

// Copies of a database.
//
// A checkpoint or a backup holds exactly the data that a read sees at one moment: the tables of all
// column families, and their memtables up to the visible sequence number. The tables alone are not
// a state of the database, because any change that bypasses the WAL can put them ahead of the
// memtables. A copy starts with a flush only to reduce the data that it has to write itself.

// image is the metadata of an independent copy of a database.
type image struct {
	state    manifest.State
	options  string   // the OPTIONS file, or empty if none is needed
	repaired []uint64 // the blob files in CAMBIUM-REPAIRED
}

// takeImage returns the read states of all column families at one moment, and an image of their
// versions. The caller must complete the image with addMemtables, and unref the read states.
func (db *DB) takeImage() (readStates, image, error) {
	db.familiesMu.Lock()
	defer db.familiesMu.Unlock()
	db.installMu.Lock()
	defer db.installMu.Unlock()
	// The read states are loaded later, so they have every write up to lastSeq. Their tables have
	// no later write, apart from an ingest that is about to become the next visible one.
	lastSeq := db.visibleSeq.Load()
	states, err := db.loadReadStates()
	if err != nil {
		return nil, image{}, err
	}
	repaired, err := repairedBlobs(db.fs, db.dir)
	if err != nil {
		states.unref()
		return nil, image{}, err
	}
	state := states.versions().Snapshot()
	state[0].LastSeq = &lastSeq
	return states, image{state, db.optionsFiles.forImage(states.versions()), repaired}, nil
}

// addMemtables writes each memtable of states to a table in dir, and adds the tables to im. It
// calls written for each table, unless that is nil.
func (im image) addMemtables(ctx context.Context, states readStates, fsys vfs.FS, dir string, written func(*manifest.Table) error) error {
	// A table must have the same name and bytes each time, so that backups can share it.
	lastNum := uint64(0)
	for _, name := range stateFiles(im.state...) {
		_, num, _ := filename.Parse(name)
		lastNum = max(lastNum, num)
	}
	for i, rs := range states {
		env := rs.family.standaloneEnv(0)
		env.FS, env.Dir = fsys, dir
		env.NowMillis = 0
		env.MinBlobSize = 0
		env.NewFileNum = func() uint64 {
			lastNum++
			return lastNum
		}
		for _, m := range slices.Backward(slices.Collect(rs.memtables())) {
			res, err := m.writeUpTo(ctx, env, *im.state[0].LastSeq)
			if res != nil {
				addFlushed(im.state[i], res.Edit)
				if written != nil {
					err = written(res.Tables[0])
				}
			}
			if err != nil {
				return err
			}
		}
	}
	return states[0].family.db.panicked.err()
}

// writeUpTo writes the entries of m up to sequence number seq to a table. It returns nil if there
// are none. m may still be taking writes.
func (m *memTable) writeUpTo(ctx context.Context, env *compaction.Env, seq uint64) (*compaction.Result, error) {
	all := m.NewIterator()
	defer all.Close()
	visible := newCallbackIter(func(emit func(ikey.Key, []byte) error) (err error) {
		for ok := all.First(); ok && err == nil; ok = all.Next() {
			if all.Key().Seq() <= seq {
				err = emit(all.Key(), all.Value())
			}
		}
		return err
	})
	defer visible.Close()
	rangeDels := slices.DeleteFunc(slices.Clone(m.RangeDels().List()), func(t rangedel.Tombstone) bool { return t.Seq > seq })
	return compaction.Flush(ctx, env, visible, rangeDels)
}

// forImage returns the OPTIONS file for a copy of the versions, or "" if none is needed.
func (s *optionsFiles) forImage(versions manifest.Versions) string {
	o, changed := withFamilies(s.intact(), s.families())
	if !changed && s.intact().Name == "" {
		return ""
	}
	for _, section := range o.Sections { // RocksDB must not use the original's directories for the copy
		section.Remove("wal_dir")
		section.Remove("db_log_dir")
	}
	nextFile := uint64(1)
	for _, t := range versions.Tables() {
		nextFile = max(nextFile, t.Num+1)
	}
	return o.Encode(nextFile, "")
}

// install turns dir, which holds the synced files of the image, into a cleanly closed database.
func (im image) install(fsys vfs.FS, dir string) error {
	if im.options != "" {
		for _, t := range []filename.Type{filename.OptionsCopy, filename.Options} {
			if err := filename.Publish(fsys, dir, filename.Base(t, 1), 1, []byte(im.options)); err != nil {
				return err
			}
		}
	}
	if len(im.repaired) > 0 {
		if err := writeRepairedBlobs(fsys, dir, 1, im.repaired); err != nil {
			return err
		}
	}
	set, err := manifest.Install(fsys, dir, im.state)
	if err != nil {
		return err
	}
	return writeCloseRecord(fsys, dir, set, 0, 0)
}

// stateFiles returns the base names of the tables and blob files that the edits add.
func stateFiles(edits ...*manifest.Edit) (names []string) {
	for _, e := range edits {
		for _, a := range e.Added {
			names = append(names, filename.Base(filename.Table, a.Table.Num))
		}
		for i := range e.BlobsAdded {
			names = append(names, filename.Base(filename.Blob, e.BlobsAdded[i].Num))
		}
	}
	return names
}
