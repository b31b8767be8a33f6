package manifest

import (
	"errors"
	"io/fs"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// The mirror
//
// Tables alone do not show which of them are live, or that one is missing. CAMBIUM-MIRROR therefore
// holds a second copy of the active manifest, from which a repair can restore the tree exactly.
// Recover never reads it.
//
// An edit is appended to the mirror only after it has been committed. The mirror is never synced,
// and a failure to write it does not fail the edit. Its intact records are thus a prefix of the
// committed edits, but the prefix may be short or belong to an earlier manifest.

// updateMirror brings the mirror up to date with the committed edits. After an error, the next edit
// retries.
func (s *Set) updateMirror() {
	err := s.writeMirror()
	if err != nil && !s.out.mirrorFailed {
		s.opts.Logger.Warn("cannot write the mirror of the manifest; retrying with each edit", "err", err)
	}
	s.out.mirrorFailed = err != nil
}

// writeMirror appends the unmirrored bytes. For a new manifest it first creates a new file, because
// the old one may be hard-linked into a copy of the database.
func (s *Set) writeMirror() error {
	w := s.out
	if w.mirror == nil {
		name := filename.Path(s.dir, filename.Mirror, 0)
		if err := s.fs.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		f, err := s.fs.Create(name, vfs.Buffered)
		if err != nil {
			return err
		}
		w.mirror = f
	}
	n, err := w.mirror.WriteAt(w.unmirrored, w.size-int64(len(w.unmirrored)))
	s.reportWrite(int64(n))
	if err == nil {
		w.unmirrored = nil
	}
	return err
}

func (w *writer) closeMirror() {
	if w.mirror != nil {
		_ = w.mirror.Close() // the mirror is not durable in any case
		w.mirror = nil
	}
}
