package engine

import (
	"cmp"
	"errors"
	"slices"
	"strconv"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/optionsfile"
)

// newSections returns the sections that describe a family which no file has yet.
func (f *Family) newSections() []*optionsfile.Section {
	sections := optionsfile.NewFamily(f.meta.Name)
	f.storeSettings(sections[0])
	return sections
}

// withFamilies returns a file like o that describes the given column families, and reports whether
// its settings differ from those of o.
func withFamilies(o *optionsfile.File, families []*Family) (out *optionsfile.File, changed bool) {
	out = &optionsfile.File{}
	names := make(map[string]bool)
	for _, f := range families {
		names[f.meta.Name] = true
	}
	for _, s := range o.Sections {
		if (s.Family != "" && !names[s.Family]) || s.Get(optionsfile.KeyDropped) != "" {
			changed = true
		} else {
			out.Add(s.Clone())
		}
	}
	if out.Family(DefaultFamily) == nil { // there is no file yet, or it is unusable
		out.Replace(optionsfile.Minimal())
	}
	for _, f := range families {
		if section := out.Family(f.meta.Name); section != nil {
			changed = f.storeSettings(section) || changed
		} else {
			out.Add(f.newSections()...)
			changed = true
		}
	}
	return out, changed
}

// optionsFiles maintains the OPTIONS file of a database, and its copy.
type optionsFiles struct {
	*storage
	families func() []*Family
	stored   *optionsfile.File   // the newest file
	own      *optionsfile.File   // see loadCopy; usually nil, and constant after Open
	foreign  []*optionsfile.File // the files that RocksDB has written since own; constant too
}

// save makes the newest OPTIONS file and its copy describe the given families. If it has to write a
// new file, that gets a number from newFileNum, and replaces the older ones. The caller must hold
// DB.familiesMu, unless Open is still running.
func (s *optionsFiles) save(families []*Family, newFileNum func() uint64) error {
	next, changed := withFamilies(s.intact(), families)
	if s.stored.Own && s.stored.Get(optionsfile.KeyDatabaseID) != s.set.DBID() { // a copy or a repair has changed the ID
		changed = true
	}
	if !changed && !s.stored.NeedsRewrite {
		return nil
	}
	num := newFileNum()
	name := filename.Base(filename.Options, num)
	text := next.Encode(num, s.set.DBID())
	s.stored.Appendable, s.stored.NeedsRewrite = false, true // after an error, the two files differ
	// After a failed CreateFamily, the manifest may still have a family that the new file omits.
	if s.set.InDoubt() {
		if err := s.set.Apply(); err != nil {
			return err
		}
	}
	for _, base := range []string{filename.Base(filename.OptionsCopy, 0), name} {
		if err := filename.Publish(s.reserve, s.dir, base, num, []byte(text)); err != nil {
			return err
		}
		s.writeStats.add("manifest", -1, "", int64(len(text)))
	}
	s.stored = optionsfile.New(name, text)
	s.stored.Appendable = true
	if dir, err := dbdir.List(s.fs, s.dir); err == nil {
		for _, old := range dir.Nums[filename.Options] {
			if old < num {
				_ = s.fs.Remove(filename.Path(s.dir, filename.Options, old)) // only the newest file counts
			}
		}
	}
	return nil
}

// addFamilies is like save, for the existing families and those in added. It appends to the files
// if it can.
func (s *optionsFiles) addFamilies(added []*Family) error {
	o := s.stored
	if !o.Appendable {
		return s.save(slices.Concat(s.families(), added), s.set.NewFileNum)
	}
	var sections []*optionsfile.Section
	for _, f := range added {
		sections = append(sections, f.newSections()...)
	}
	return s.appendPart(sections)
}

// dropFamily records that f has been dropped. num is an unused file number. Among many families, it
// only appends a note, and a later drop or Close removes the section.
func (s *optionsFiles) dropFamily(f *Family, num uint64) error {
	const familiesPerRewrite = 32
	o := s.stored
	o.Drops++
	o.DropNum = num
	if !o.Appendable || o.Drops*familiesPerRewrite >= len(s.families()) {
		return s.removeDropped()
	}
	id := strconv.FormatUint(uint64(f.meta.ID), 10)
	o.ForgetComparator(id)
	return s.appendPart(optionsfile.Parse(optionsfile.KeyDropped + "=" + id + "\n"))
}

// removeDropped rewrites the OPTIONS file if it has sections of dropped families. RocksDB's tools
// would try to open those.
func (s *optionsFiles) removeDropped() error {
	o := s.stored
	if o.Drops == 0 {
		return nil
	}
	return s.save(s.families(), func() uint64 { return o.DropNum })
}

// appendPart appends a part to the OPTIONS file and to its copy.
func (s *optionsFiles) appendPart(sections []*optionsfile.Section) error {
	o := s.stored
	part := []byte(optionsfile.EncodePart(sections))
	for _, base := range []string{filename.Base(filename.OptionsCopy, 0), o.Name} {
		if err := writeDurablyAt(s.reserve, filename.Join(s.dir, base), part, o.Size); err != nil {
			o.Appendable, o.NeedsRewrite = false, true
			return err
		}
		s.writeStats.add("manifest", -1, "", int64(len(part)))
	}
	o.Add(sections...)
	o.Size += int64(len(part))
	return nil
}

// writeDurablyAt writes to an existing file, and syncs it.
func writeDurablyAt(fs vfs.FS, path string, b []byte, offset int64) error {
	f, err := fs.OpenReadWrite(path, vfs.Buffered)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(b, offset); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// readSmall returns the contents of a file, up to 1 MiB.
func readSmall(fs vfs.FS, path string) ([]byte, error) {
	return vfs.ReadFile(fs, path, maxSmallFileBytes)
}

const maxSmallFileBytes = 1 << 20

// writeSmall replaces the contents of an existing file. The write is neither atomic nor synced.
func writeSmall(fs vfs.FS, path string, content []byte) error {
	f, err := fs.OpenReadWrite(path, vfs.Buffered)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(content, 0); err == nil {
		err = f.Truncate(int64(len(content)))
	}
	return cmp.Or(err, f.Close())
}
