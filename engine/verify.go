package engine

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/corrupt"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/vfs"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// Verify checks the open database for damage while reads, writes and compactions continue. It reads
// from the disk, bypassing the block cache, at up to Options.VerifyRate bytes per second. It makes
// the checks of Check on the manifest, the WAL and every table and blob file. It skips the files
// that compactions create or delete during the call. On a read-only database, it checks only the
// tables and blob files, because OpenReadOnly has read the others.
//
// Verify returns nil if it finds no damage. Otherwise it returns one error for each damaged file,
// combined with errors.Join; they match ErrCorruption unless the whole disk seems to fail.
// Damaged files are also reported through Events.Corruption and Metrics. If the manifest or the WAL
// is damaged, Close rewrites it from memory.
//
// Verify returns ctx.Err() if ctx is done, and ErrClosed if the database is closed. It syncs the
// WAL.
func (db *DB) Verify(ctx context.Context) error {
	work, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(db.ctx, cancel)()
	v := db.newVerifier(work, db.opts.VerifyRate)
	var err error
	if !db.readOnly {
		err = v.verifyLogs()
	}
	if err == nil {
		err = v.verifyFiles()
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case db.closed.Load():
		return ErrClosed
	case db.panicked.err() != nil:
		return db.panicked.err()
	}
	if err = errors.Join(append(v.report.Problems, err)...); err != nil {
		return fmt.Errorf("verify %s: %w", db.dir, err)
	}
	return nil
}

// verifier reads files from the disk and checks them, for Verify and Check. It holds a read state
// for one file at a time where it can, so that a slow check does not keep obsolete files alive. Its
// methods return an error only if the check cannot go on.
type verifier struct {
	db       *DB
	ctx      context.Context
	fs       vfs.FS // db.fs with the rate limit
	progress func(file string, done, total int)

	report      CheckReport
	done, total int
	failed      map[string]bool // files that have an entry in report.Problems
	// live collects the references to the blob files that may have holes in unknown places.
	live map[uint64]*blob.LiveSet
}

// newVerifier returns a verifier that reads rate bytes per second. A negative rate is unlimited.
func (db *DB) newVerifier(ctx context.Context, rate int64) *verifier {
	return &verifier{db: db, ctx: ctx, fs: &pacedFS{FS: db.fs, ctx: ctx, rate: rate, share: db.verifyShare}, failed: make(map[string]bool)}
}

// problem records err, which was met in file name, unless that file already has a problem. err may
// be nil.
func (v *verifier) problem(name string, err error) {
	if err == nil || v.ctx.Err() != nil {
		return
	}
	if ce, ok := corrupt.As(err); ok {
		name = path.Base(ce.File)
	}
	if !v.failed[name] {
		v.failed[name] = true
		v.report.Problems = append(v.report.Problems, classify(err))
		v.db.reportCorruption(err)
	}
}

// withVersion calls fn with the current version of f, and keeps its files alive meanwhile. It
// does nothing if f has been dropped.
func (v *verifier) withVersion(f *Family, fn func(*manifest.Version) error) error {
	rs, err := f.loadReadState()
	if errors.Is(err, ErrNoFamily) {
		return nil
	}
	if err != nil {
		return err
	}
	defer rs.unref()
	if err := fn(rs.version); err != nil {
		return err
	}
	return v.ctx.Err()
}

// verifyFiles checks the tables and blob files.
func (v *verifier) verifyFiles() error {
	versions := v.db.set.All()
	v.total = len(liveFiles(versions))
	versions.Unref()
	for _, f := range v.db.families.all() {
		if err := v.verifyFamily(f); err != nil {
			return err
		}
	}
	return nil
}

func (v *verifier) verifyFamily(f *Family) error {
	var tables []*manifest.Table
	var blobs []uint64
	// The references to a blob file must all come from one version, so these tables go first.
	err := v.withVersion(f, func(version *manifest.Version) error {
		v.problem("tree of "+f.meta.Name, version.Check())
		v.problem("references of "+f.meta.Name, checkReferences(version))
		holed := v.db.puncher.blobsWithUnknownHoles(version)
		v.live = make(map[uint64]*blob.LiveSet)
		for num := range holed {
			v.live[num] = &blob.LiveSet{}
		}
		all := slices.Concat(version.Levels[:]...)
		blobs = slices.Sorted(maps.Keys(version.Blobs))
		for _, t := range all {
			if !mayRefer(t, holed) {
				tables = append(tables, t)
			} else if err := v.verifyTable(version, t); err != nil {
				return err
			}
		}
		return nil
	})
	for i := 0; i < len(tables) && err == nil; i++ {
		err = v.withVersion(f, func(version *manifest.Version) error { return v.verifyTable(version, tables[i]) })
	}
	for i := 0; i < len(blobs) && err == nil; i++ {
		err = v.withVersion(f, func(version *manifest.Version) error { return v.verifyBlob(version, blobs[i]) })
	}
	return err
}

// blobsWithUnknownHoles returns the blob files of version that may have holes which the hole
// puncher does not know about.
func (h *holePuncher) blobsWithUnknownHoles(version *manifest.Version) map[uint64]bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	nums := punchableBlobFiles(version)
	if !h.readOnly && !h.unsupported {
		maps.DeleteFunc(nums, func(num uint64, _ bool) bool { return !h.unknown[num] })
	}
	return nums
}

// verifyFile opens a file and passes it to check, which must close it. It skips the file if it is
// obsolete. If the file is intact and cached returns nil, it removes any record of damage.
func (v *verifier) verifyFile(version *manifest.Version, kind filename.Type, num uint64, check func(vfs.File) error, cached func() error) error {
	name := filename.Base(kind, num)
	f, err := vfs.File(nil), errSuperseded
	if needsFile(v.db.set, version, kind, num) {
		f, err = v.db.tables.openDescriptor(v.fs, kind, num)
	}
	if !errors.Is(err, errSuperseded) {
		if err == nil {
			err = check(f)
		}
		if errors.Is(err, errSuperseded) {
			return err
		}
		v.problem(name, err)
	}
	if err == nil && !v.failed[name] && v.db.damage.set()[num] && cached() == nil && v.db.damage.update(num, nil) {
		v.db.log.Warn("a file that was reported as damaged reads correctly again; check the memory and the disk", "file", name)
		v.db.scheduler.schedule()
	}
	v.done++
	if v.progress != nil && v.ctx.Err() == nil {
		v.progress(name, v.done, max(v.done, v.total))
	}
	return v.ctx.Err()
}

func (v *verifier) verifyTable(version *manifest.Version, t *manifest.Table) error {
	check := func(f vfs.File) error {
		r, err := sstable.Open(f, sstable.ReaderOptions{FileNum: t.Num, LargestSeq: t.LargestSeq, Orders: []*ikey.Order{t.Order}})
		if err != nil {
			return err
		}
		defer r.Close()
		name := filename.Base(filename.Table, t.Num)
		if uint64(r.Size()) != t.Size {
			return corrupt.Errorf(name, -1, "file has %d bytes, but the manifest says %d", r.Size(), t.Size)
		}
		stats, err := r.VerifyEach(v.ctx, func(key ikey.Key, value []byte) error { return v.checkEntry(version, name, key, value) })
		v.report.Tables++
		v.report.Entries += stats.Entries
		v.report.Bytes += int64(t.Size)
		return err
	}
	return v.verifyFile(version, filename.Table, t.Num, check, func() error {
		r, err := v.db.tables.acquire(t)
		if err == nil {
			r.release()
		}
		return err
	})
}

// checkEntry checks the blob references of an entry in table name.
func (v *verifier) checkEntry(version *manifest.Version, name string, key ikey.Key, value []byte) error {
	refs, err := blob.References(make([]blob.Index, 0, 1), key.Kind(), value)
	if err != nil {
		return corrupt.Wrap(name, -1, fmt.Errorf("key %s: %w", quoteKey(key.User), err))
	}
	for _, idx := range refs {
		if err := v.checkReference(version, name, key, idx); err != nil {
			return err
		}
	}
	return nil
}

// checkReference checks that a blob reference in table name fits its blob file, whose header has no
// checksum. It also adds the reference to v.live.
func (v *verifier) checkReference(version *manifest.Version, name string, key ikey.Key, idx blob.Index) error {
	if version.Blobs[idx.File] == nil {
		return corrupt.Errorf(name, -1, "key %s refers to %s, which is not in the manifest", quoteKey(key.User), filename.Base(filename.Blob, idx.File))
	}
	if l := v.live[idx.File]; l != nil {
		l.Add(len(key.User), idx)
	}
	r, err := v.db.tables.blob(version.ID, idx.File)
	if err == nil {
		err = r.CheckIndex(key.User, idx)
	}
	if err != nil && !errors.Is(err, errSuperseded) {
		v.problem(filename.Base(filename.Blob, idx.File), err)
	}
	return nil
}

// verifyBlob checks a blob file, except for the dead records that may have been punched. While
// version is held, only records that are dead in it can be punched. Each of those is missing from
// v.live or known to the hole puncher. The references of a damaged table count as dead.
func (v *verifier) verifyBlob(version *manifest.Version, num uint64) error {
	db := v.db
	check := func(f vfs.File) error {
		r, err := blob.Open(f, blob.ReaderOptions{FileNum: num, Family: version.ID})
		if err != nil {
			return err
		}
		defer r.Close()
		db.puncher.mu.Lock()
		dead := db.puncher.allDead(num)
		db.puncher.mu.Unlock()
		if l := v.live[num]; l != nil {
			dead.Union(l.Complement(r.End()))
		}
		_, err = r.Verify(v.ctx, dead)
		if _, damaged := corrupt.As(err); damaged && compaction.ShouldPunchHoles(version.Blobs[num]) && db.manifestChanged() {
			return fmt.Errorf("%v: %w", err, errSuperseded) // the writer may have punched holes
		}
		v.report.Blobs++
		v.report.Bytes += int64(version.Blobs[num].Bytes)
		return err
	}
	return v.verifyFile(version, filename.Blob, num, check, func() error {
		_, err := db.tables.blob(version.ID, num)
		return err
	})
}

// recheckDamage verifies the damaged tables that overlap [lo, hi] again, so that Compact does not
// skip a table because of a fault that has passed.
func (f *Family) recheckDamage(ctx context.Context, lo, hi []byte) error {
	v := f.db.newVerifier(ctx, -1)
	return v.withVersion(f, func(version *manifest.Version) (err error) {
		for _, t := range f.db.damage.set().Tables(version) {
			if err == nil && t.Overlaps(lo, hi) {
				err = v.verifyTable(version, t)
			}
		}
		return err
	})
}

// pacedFS limits the rate at which one goroutine reads the files that it opens.
type pacedFS struct {
	vfs.FS
	ctx   context.Context
	rate  int64          // bytes per second; negative if unlimited
	share func() float64 // the fraction of rate that is allowed now
	due   time.Time      // the time by which the reads so far were allowed
}

// maxVerifyBurst is the time for which an unused allowance is kept.
const maxVerifyBurst = 10 * time.Millisecond

func (p *pacedFS) Open(name string, mode vfs.Mode) (vfs.File, error) {
	f, err := p.FS.Open(name, mode)
	if err != nil {
		return nil, err
	}
	return pacedFile{f, p}, nil
}

type pacedFile struct {
	vfs.File
	fs *pacedFS
}

func (f pacedFile) ReadAt(b []byte, off int64) (int, error) {
	p := f.fs
	if earliest := time.Now().Add(-maxVerifyBurst); p.due.Before(earliest) {
		p.due = earliest
	}
	n, err := f.File.ReadAt(b, off)
	if p.rate > 0 {
		p.due = p.due.Add(time.Duration(float64(n) / (float64(p.rate) * p.share()) * float64(time.Second)))
		if wait := time.Until(p.due); wait > 0 {
			_ = sleepContext(p.ctx, wait) // reported below
		}
	}
	if p.ctx.Err() != nil {
		return 0, p.ctx.Err()
	}
	return n, err
}
