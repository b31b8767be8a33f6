package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
	"github.com/cambiumdb/cambium/internal/lsm/tablecache"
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
// is damaged, Close or RepairFiles rewrites it from memory.
//
// Verify returns ctx.Err() if ctx is done, and ErrClosed if the database is closed. It syncs the
// WAL in order to read it, and skips a WAL that has failed. Only Sync reports that failure.
func (db *DB) Verify(ctx context.Context) error { return db.VerifyFrom(ctx, VerifyPosition{}, nil) }

// VerifyPosition is the progress of a pass of VerifyFrom. The zero value starts a new pass. A
// position stays valid when the database is reopened, so a program can store it.
type VerifyPosition struct {
	// NextFile and LastFile are inclusive bounds on the numbers of the files that remain.
	NextFile, LastFile uint64
	// Bytes is the amount that the pass has read since it last finished a file.
	Bytes int64
}

// VerifyFrom is like Verify, but continues a pass that was interrupted at a position. It checks the
// interrupted file from its start, and exempts the bytes that it repeats from the rate limit. A
// series of short calls therefore finishes even a large file.
//
// VerifyFrom calls progress with each new position. It returns after the first corrupt file, and
// reports no position beyond a failure, so that a later call checks that file again. If progress is
// nil, it checks all remaining files.
func (db *DB) VerifyFrom(ctx context.Context, from VerifyPosition, progress func(VerifyPosition)) error {
	work, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(db.ctx, cancel)()
	v := db.newVerifier(work, db.opts.VerifyRate)
	v.position = from
	v.onPosition = progress
	var err error
	if !db.readOnly && from.NextFile == 0 {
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

	position   VerifyPosition
	onPosition func(VerifyPosition) // may be nil
	read       int64                // like position.Bytes, but only for this verifier

	report      CheckReport
	done, total int
	failed      map[string]bool // files that have an entry in report.Problems
	// live collects the references to the blob files that may have holes in unknown places.
	live map[uint64]*blob.LiveSet
}

// newVerifier returns a verifier that reads rate bytes per second. A negative rate is unlimited.
func (db *DB) newVerifier(ctx context.Context, rate int64) *verifier {
	v := &verifier{db: db, ctx: ctx, failed: make(map[string]bool), live: make(map[uint64]*blob.LiveSet)}
	v.fs = &pacedFS{FS: db.fs, ctx: ctx, rate: rate, share: db.load.verifyShare, count: v.countRead}
	return v
}

// countRead records a read of n bytes, and returns how many of them lie beyond the position.
func (v *verifier) countRead(n int) int64 {
	v.read += int64(n)
	beyond := max(0, v.read-v.position.Bytes)
	v.position.Bytes += beyond
	v.reportPosition()
	return beyond
}

func (v *verifier) reportPosition() {
	if v.onPosition != nil && len(v.failed) == 0 {
		v.onPosition(v.position)
	}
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
		v.db.damage.reportCorruption(err)
	}
}

// withVersion calls fn with the current version of f, and keeps its files alive meanwhile. It
// does nothing if f has been dropped.
func (f *Family) withVersion(fn func(*manifest.Version) error) error {
	rs, err := f.loadReadState()
	if errors.Is(err, ErrNoFamily) {
		return nil
	}
	if err != nil {
		return err
	}
	defer rs.unref()
	return fn(rs.version)
}

// withVersion is like f.withVersion, but also reports a cancellation.
func (v *verifier) withVersion(f *Family, fn func(*manifest.Version) error) error {
	if err := f.withVersion(fn); err != nil {
		return err
	}
	return v.ctx.Err()
}

// fileCheck is the pending check of a table or a blob file.
type fileCheck struct {
	num    uint64
	family *Family
	run    func(*manifest.Version) error
}

// verifyFiles checks the tables and blob files that remain at v.position, oldest first.
func (v *verifier) verifyFiles() error {
	versions := v.db.set.All()
	files := liveFiles(versions)
	versions.Unref()
	v.total = len(files)
	if v.position.LastFile == 0 {
		for file := range files {
			v.position.LastFile = max(v.position.LastFile, file.num)
		}
	}
	var checks []fileCheck
	for _, f := range v.db.families.all() {
		if err := v.withVersion(f, func(version *manifest.Version) error {
			more, err := v.beginFamily(f, version)
			checks = append(checks, more...)
			return err
		}); err != nil {
			return err
		}
	}
	slices.SortFunc(checks, func(a, b fileCheck) int { return cmp.Compare(a.num, b.num) })
	for _, c := range checks {
		if err := v.withVersion(c.family, c.run); err != nil {
			return err
		}
		if v.onPosition != nil && errors.Is(errors.Join(v.report.Problems...), ErrCorruption) {
			break
		}
		v.position = VerifyPosition{NextFile: c.num + 1, LastFile: v.position.LastFile}
		v.read = 0
		v.reportPosition()
	}
	return nil
}

func (p VerifyPosition) awaits(file uint64) bool { return p.NextFile <= file && file <= p.LastFile }

// beginFamily makes the checks that need a single version of f, and returns the others.
func (v *verifier) beginFamily(f *Family, version *manifest.Version) (checks []fileCheck, err error) {
	v.problem("tree of "+f.meta.Name, version.Check())
	v.problem("references of "+f.meta.Name, checkReferences(version))
	holed := v.db.puncher.blobsWithUnknownHoles(version)
	maps.DeleteFunc(holed, func(num uint64, _ bool) bool { return !v.position.awaits(num) })
	for num := range holed {
		v.live[num] = &blob.LiveSet{}
	}
	for _, t := range slices.Concat(version.Levels[:]...) {
		// The references to a blob file must all come from one version, so those tables go first.
		if !mayRefer(t, holed) {
			checks = append(checks, fileCheck{t.Num, f, func(current *manifest.Version) error { return v.verifyTable(current, t) }})
		} else if err := v.verifyTable(version, t); err != nil {
			return nil, err
		}
	}
	for num := range version.Blobs {
		checks = append(checks, fileCheck{num, f, func(current *manifest.Version) error { return v.verifyBlob(current, num) }})
	}
	return slices.DeleteFunc(checks, func(c fileCheck) bool { return !v.position.awaits(c.num) }), nil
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
	f, err := vfs.File(nil), tablecache.ErrSuperseded
	if needsFile(v.db.set, version, kind, num) {
		f, err = v.db.tables.OpenDescriptor(v.fs, kind, num)
	}
	if !errors.Is(err, tablecache.ErrSuperseded) {
		if err == nil {
			err = check(f)
		}
		if errors.Is(err, tablecache.ErrSuperseded) {
			return err
		}
		v.problem(name, err)
	}
	if err == nil && !v.failed[name] && v.db.damage.set()[num] && cached() == nil && v.db.damage.update(num, nil) {
		v.db.log.Warn("a file that was reported as damaged reads correctly again; check the memory and the disk", "file", name)
		v.db.scheduler.Schedule()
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
		r, err := v.db.tables.Acquire(t)
		if err == nil {
			r.Release()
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
	r, err := v.db.tables.Blob(version.ID, idx.File)
	if err == nil {
		err = r.CheckIndex(key.User, idx)
	}
	if err != nil && !errors.Is(err, tablecache.ErrSuperseded) {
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
		if err := db.tables.CheckBlobHeader(num, r); err != nil {
			return err
		}
		db.puncher.mu.Lock()
		dead := db.puncher.allDead(num)
		db.puncher.mu.Unlock()
		if l := v.live[num]; l != nil {
			dead.Union(l.Complement(r.End()))
		}
		err = verifyRecords(v.ctx, db.tables, version, num, r, dead)
		if _, damaged := corrupt.As(err); damaged && compaction.ShouldPunchHoles(version.Blobs[num]) && db.readOnly {
			if cause := db.superseded(); cause != nil { // a writer may have punched holes
				return fmt.Errorf("%v: %w", err, cause)
			}
		}
		v.report.Blobs++
		v.report.Bytes += int64(version.Blobs[num].Bytes)
		return err
	}
	return v.verifyFile(version, filename.Blob, num, check, func() error {
		_, err := db.tables.Blob(version.ID, num)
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
	rate  int64             // bytes per second; negative if unlimited
	share func() float64    // the fraction of rate that is allowed now
	count func(n int) int64 // returns the part of a read to which the rate applies
	due   time.Time         // the time by which the reads so far were allowed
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
	if limited := p.count(n); limited > 0 && p.rate > 0 {
		p.due = p.due.Add(time.Duration(float64(limited) / (float64(p.rate) * p.share()) * float64(time.Second)))
		if wait := time.Until(p.due); wait > 0 {
			_ = pacing.Sleep(p.ctx, wait) // reported below
		}
	}
	if p.ctx.Err() != nil {
		return 0, p.ctx.Err()
	}
	return n, err
}
