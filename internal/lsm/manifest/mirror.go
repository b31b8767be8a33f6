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

// startMirror replaces the mirror with a copy of the manifest that s.out has just started. It
// creates a new file, because the old one may be hard-linked into a copy of the database.
func (s *Set) startMirror() {
	name := filename.Path(s.dir, filename.Mirror, 0)
	err := s.fs.Remove(name)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		var f vfs.File
		if f, err = s.fs.Create(name, vfs.Buffered); err == nil {
			s.out.mirror = f
		}
	}
	if err != nil {
		s.opts.Logger.Warn("cannot create the mirror of the manifest", "err", err)
	}
	s.updateMirror()
}

// updateMirror appends the edits committed since the last call to the mirror. After an error, the
// mirror is left behind until the next manifest is started.
func (s *Set) updateMirror() {
	w := s.out
	b := w.unmirrored
	w.unmirrored = nil
	if w.mirror == nil {
		return
	}
	n, err := w.mirror.WriteAt(b, w.size-int64(len(b)))
	s.reportWrite(int64(n))
	if err != nil {
		s.opts.Logger.Warn("cannot write the mirror of the manifest", "err", err)
		w.closeMirror()
	}
}

func (w *writer) closeMirror() {
	if w.mirror != nil {
		_ = w.mirror.Close() // the mirror is not durable in any case
		w.mirror = nil
	}
}
