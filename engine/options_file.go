package engine

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// optionsFile holds the contents of one of RocksDB's OPTIONS files.
//
// The engine writes such a file only if the column families or their settings differ from those in
// the newest file. It keeps all other lines of that file. It writes none for a database without
// column families, comparators, merge operators and prefix extractors.
//
// A file that the engine has written consists of parts. Each starts with a comment that has the
// checksum and the length of the rest of the part. The first part is written atomically. Creating
// or dropping a family appends another, so that the cost does not grow with the number of families.
type optionsFile struct {
	name string // empty if the database has no such file
	text string // the contents when the file was read
	size int64  // its present length
	optionsSections
	damage error // ErrCorruption if the file does not match its checksum

	own          bool // the engine has written the file
	hasParts     bool // the file records the lengths of its parts, unlike those of older builds
	appendable   bool // this DB has written the file and its copy, so no other database shares them
	needsRewrite bool // the file and its copy have to be replaced even if no setting changes

	drops   int    // families that this DB has dropped since it wrote the file
	dropNum uint64 // a number that the last of those drops has reserved for the next file
}

// optionsSections holds the sections of an OPTIONS file, and indexes them as they are added.
type optionsSections struct {
	sections   []*optionsSection
	byName     map[string]*optionsSection // the first section with the options of each family
	byID       map[string]*optionsSection // by keyID
	dropped    map[string]bool            // the values of keyDropped
	unnumbered bool                       // the section of some family has no valid ID
}

func (o *optionsSections) add(sections ...*optionsSection) {
	if o.sections == nil {
		o.byName, o.byID, o.dropped = map[string]*optionsSection{}, map[string]*optionsSection{}, map[string]bool{}
	}
	o.sections = append(o.sections, sections...)
	for _, s := range sections {
		if id := s.get(keyDropped); id != "" {
			o.dropped[id] = true
		}
		id := s.get(keyID)
		_, err := strconv.ParseUint(id, 10, 32)
		if err == nil {
			o.byID[id] = cmp.Or(o.byID[id], s)
		}
		if s.kind == familySectionKind {
			o.byName[s.family] = cmp.Or(o.byName[s.family], s)
			o.unnumbered = o.unnumbered || err != nil
		}
	}
}

// replace discards all sections and adds the given ones.
func (o *optionsSections) replace(sections []*optionsSection) {
	*o = optionsSections{}
	o.add(sections...)
}

// family returns the section with the options of the named column family, or nil.
func (o *optionsSections) family(name string) *optionsSection { return o.byName[name] }

// optionsSection is a section of an OPTIONS file, or the lines before the first section.
type optionsSection struct {
	kind   string   // for example "DBOptions" or "CFOptions"
	family string   // the column family that the section is about, if any
	lines  []string // including the heading
}

const (
	familySectionKind = "CFOptions"
	maxOptionsBytes   = 256 << 20
)

func (d *directory) readOptions(num uint64) (*optionsFile, error) {
	return d.readOptionsFile(filename.Base(filename.Options, num))
}

// readOptionsFile reads an OPTIONS file. It reads a damaged one a second time, in case the damage
// was in the read, because a repair would make the loss permanent.
func (d *directory) readOptionsFile(name string) (o *optionsFile, _ error) {
	for range 2 {
		b, err := vfs.ReadFile(d.fs, filename.Join(d.path, name), maxOptionsBytes)
		if err != nil {
			return nil, err
		}
		o = newOptionsFile(name, string(b))
		if o.damage == nil && !o.needsRewrite {
			break
		}
	}
	return o, nil
}

// newOptionsFile parses a file. It ignores an appended part that is not intact, because a crash can
// tear it. checkComplete finds out whether the part was needed.
func newOptionsFile(name, text string) *optionsFile {
	o := &optionsFile{name: name, text: text, size: int64(len(text)), own: strings.HasPrefix(text, filename.OptionsChecksumPrefix)}
	for rest := text; rest != ""; {
		part, after, intact := cutOptionsPart(rest)
		if !intact && rest != text {
			o.needsRewrite = true
			break
		}
		if !intact && o.own {
			o.damage = errorf(ErrCorruption,
				"corruption: %s does not match its checksum: run kvctl db repair, or remove its first line if you have edited it", name)
		}
		o.add(parseOptions(part)...)
		rest = after
	}
	for id := range o.dropped {
		o.forgetComparator(id)
	}
	header, _, _ := strings.Cut(text, "\n")
	o.hasParts = o.own && strings.Contains(header, " ")
	return o
}

// cutOptionsPart returns the first part of text without its header, and the text after it. If that
// part is not intact, it takes up all of text.
func cutOptionsPart(text string) (part, rest string, intact bool) {
	body, ok := strings.CutPrefix(text, filename.OptionsChecksumPrefix)
	if !ok {
		return text, "", false
	}
	header, body, _ := strings.Cut(body, "\n")
	sum, length, hasLength := strings.Cut(header, " ")
	n, err := strconv.Atoi(length)
	if !hasLength {
		n, err = len(body), nil
	}
	if err != nil || n < 0 || n > len(body) || sum != textChecksum(body[:n]) {
		return body, "", false
	}
	return body[:n], body[n:], true
}

// encodeOptionsPart is the inverse of cutOptionsPart.
func encodeOptionsPart(sections []*optionsSection) string {
	var text strings.Builder
	for _, s := range sections {
		text.WriteString(strings.Join(s.lines, "\n") + "\n")
	}
	return fmt.Sprintf("%s%s %d\n%s", filename.OptionsChecksumPrefix, textChecksum(text.String()), text.Len(), text.String())
}

// checkComplete returns ErrCorruption if the engine has written o, and a family has no section.
func (o *optionsFile) checkComplete(families manifest.Versions) error {
	if !o.hasParts {
		return nil
	}
	for _, v := range families {
		if o.family(v.Name) == nil {
			return errorf(ErrCorruption, "corruption: %s has lost the settings of column family %q: run kvctl db repair", o.name, v.Name)
		}
	}
	return nil
}

func parseOptions(text string) (sections []*optionsSection) {
	for line := range strings.Lines(text) {
		if heading, ok := strings.CutPrefix(strings.TrimSpace(line), "["); ok || len(sections) == 0 {
			s := &optionsSection{}
			if ok {
				s.kind, s.family, _ = strings.Cut(strings.TrimSuffix(heading, "]"), ` "`)
				s.family = optionUnescaper.Replace(strings.TrimSuffix(s.family, `"`))
			}
			sections = append(sections, s)
		}
		s := sections[len(sections)-1]
		s.lines = append(s.lines, strings.TrimSuffix(line, "\n"))
	}
	return sections
}

// These implement the escapes of RocksDB's EscapeOptionString.
var (
	optionEscaper   = strings.NewReplacer(`\`, `\\`, ":", `\:`, "#", `\#`, "\r", `\r`, "\n", `\n`)
	optionUnescaper = strings.NewReplacer(`\\`, `\`, `\:`, ":", `\#`, "#", `\r`, "\r", `\n`, "\n")
)

func (s *optionsSection) clone() *optionsSection {
	return &optionsSection{s.kind, s.family, slices.Clone(s.lines)}
}

// find returns the index of the line that sets key, or -1, and the value on that line.
func (s *optionsSection) find(key string) (int, string) {
	for i, line := range s.lines {
		if k, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok && k == key {
			return i, optionUnescaper.Replace(value)
		}
	}
	return -1, ""
}

// get returns the value of key, or "" if it is unset. s may be nil.
func (s *optionsSection) get(key string) string {
	if s == nil {
		return ""
	}
	if _, value := s.find(key); value != "nullptr" && strings.Trim(value, "{}") != "" {
		return value
	}
	return ""
}

// set sets key to value, and reports whether that is a change.
func (s *optionsSection) set(key, value string) bool {
	if s.get(key) == value {
		return false
	}
	line := "  " + key + "=" + optionEscaper.Replace(cmp.Or(value, "nullptr"))
	if i, _ := s.find(key); i >= 0 {
		s.lines[i] = line
	} else {
		s.lines = slices.Insert(s.lines, 1, line)
	}
	return true
}

// remove removes the line that sets key, if there is one.
func (s *optionsSection) remove(key string) {
	if i, _ := s.find(key); i >= 0 {
		s.lines = slices.Delete(s.lines, i, i+1)
	}
}

// values returns the values that key has in the sections that set it.
func (o *optionsFile) values(key string) (values []string) {
	for _, s := range o.sections {
		if v := s.get(key); v != "" {
			values = append(values, v)
		}
	}
	return values
}

// get returns the first value of key, or "".
func (o *optionsFile) get(key string) string { return cmp.Or(o.values(key)...) }

// forget removes the sections of the named column family from o, but not from the file.
func (o *optionsFile) forget(family string) {
	if o.family(family) != nil {
		o.replace(slices.DeleteFunc(o.sections, func(s *optionsSection) bool { return s.family == family }))
		o.appendable = false
	}
}

// These are the shortest texts that RocksDB accepts for an OPTIONS file and for a column family.
// The filter policy makes RocksDB use the filters in the tables.
const (
	minimalOptions = "[Version]\n  rocksdb_version=7.8.3\n  options_file_version=1.1\n[DBOptions]\n"
	minimalFamily  = "[CFOptions \"%[1]s\"]\n[TableOptions/BlockBasedTable \"%[1]s\"]\n  filter_policy=bloomfilter:10:false\n"
)

// newSections returns the sections that describe a family which no file has yet.
func (f *Family) newSections() []*optionsSection {
	sections := parseOptions(fmt.Sprintf(minimalFamily, optionEscaper.Replace(f.meta.Name)))
	f.storeSettings(sections[0])
	return sections
}

// withFamilies returns a file like o that describes the given column families, and reports whether
// its settings differ from those of o.
func (o *optionsFile) withFamilies(families []*Family) (out *optionsFile, changed bool) {
	out = &optionsFile{}
	names := make(map[string]bool)
	for _, f := range families {
		names[f.meta.Name] = true
	}
	for _, s := range o.sections {
		if (s.family != "" && !names[s.family]) || s.get(keyDropped) != "" {
			changed = true
		} else {
			out.add(s.clone())
		}
	}
	if out.family(DefaultFamily) == nil { // there is no file yet, or it is unusable
		out.replace(parseOptions(minimalOptions + fmt.Sprintf(minimalFamily, DefaultFamily)))
	}
	for _, f := range families {
		if section := out.family(f.meta.Name); section != nil {
			changed = f.storeSettings(section) || changed
		} else {
			out.add(f.newSections()...)
			changed = true
		}
	}
	return out, changed
}

// encode returns the contents of the file. nextFile is above the numbers of all present tables.
// databaseID may be empty.
func (o *optionsFile) encode(nextFile uint64, databaseID string) string {
	o.family(DefaultFamily).set(keyDatabaseID, databaseID)
	o.family(DefaultFamily).set(keyNextFile, strconv.FormatUint(nextFile, 10))
	return encodeOptionsPart(o.sections)
}

// optionsFiles maintains the OPTIONS file of a database, and its copy.
type optionsFiles struct {
	*storage
	families func() []*Family
	stored   *optionsFile   // the newest file
	own      *optionsFile   // see loadCopy; usually nil, and constant after Open
	foreign  []*optionsFile // the files that RocksDB has written since own; constant too
}

// save makes the newest OPTIONS file and its copy describe the given families. If it has to write a
// new file, that gets a number from newFileNum, and replaces the older ones. The caller must hold
// DB.familiesMu, unless Open is still running.
func (s *optionsFiles) save(families []*Family, newFileNum func() uint64) error {
	next, changed := s.intact().withFamilies(families)
	if s.stored.own && s.stored.get(keyDatabaseID) != s.set.DBID() { // a copy or a repair has changed the ID
		changed = true
	}
	if !changed && !s.stored.needsRewrite {
		return nil
	}
	num := newFileNum()
	name := filename.Base(filename.Options, num)
	text := next.encode(num, s.set.DBID())
	s.stored.appendable, s.stored.needsRewrite = false, true // after an error, the two files differ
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
	s.stored = newOptionsFile(name, text)
	s.stored.appendable = true
	if dir, err := listDirectory(s.fs, s.dir); err == nil {
		for _, old := range dir.nums[filename.Options] {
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
	if !o.appendable {
		return s.save(slices.Concat(s.families(), added), s.set.NewFileNum)
	}
	var sections []*optionsSection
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
	o.drops++
	o.dropNum = num
	if !o.appendable || o.drops*familiesPerRewrite >= len(s.families()) {
		return s.removeDropped()
	}
	id := strconv.FormatUint(uint64(f.meta.ID), 10)
	o.forgetComparator(id)
	return s.appendPart(parseOptions(keyDropped + "=" + id + "\n"))
}

// forgetComparator keeps the section of a dropped family from deciding Comparator.DistinctKeys.
func (o *optionsFile) forgetComparator(id string) {
	if s := o.byID[id]; s != nil {
		s.remove(keyComparator)
	}
}

// removeDropped rewrites the OPTIONS file if it has sections of dropped families. RocksDB's tools
// would try to open those.
func (s *optionsFiles) removeDropped() error {
	o := s.stored
	if o.drops == 0 {
		return nil
	}
	return s.save(s.families(), func() uint64 { return o.dropNum })
}

// appendPart appends a part to the OPTIONS file and to its copy.
func (s *optionsFiles) appendPart(sections []*optionsSection) error {
	o := s.stored
	part := []byte(encodeOptionsPart(sections))
	for _, base := range []string{filename.Base(filename.OptionsCopy, 0), o.name} {
		if err := writeDurablyAt(s.reserve, filename.Join(s.dir, base), part, o.size); err != nil {
			o.appendable, o.needsRewrite = false, true
			return err
		}
		s.writeStats.add("manifest", -1, "", int64(len(part)))
	}
	o.add(sections...)
	o.size += int64(len(part))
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

const stackedBlobDBFilter = "BlobIndexCompactionFilter"

// owner returns the program that wrote the file and the setting that identifies it. It returns an
// empty owner for plain RocksDB.
func (o *optionsFile) owner() (owner, setting string) {
	if o.get("pebble_version") != "" {
		return "Pebble", "pebble_version"
	}
	for _, key := range []string{"compaction_filter_factory", "compaction_filter", keyMerge, "table_factory"} {
		for _, v := range o.values(key) {
			switch {
			case namesDBWithTTL(v):
				return "RocksDB's DBWithTTL", key
			case strings.Contains(v, stackedBlobDBFilter):
				return "RocksDB's stacked BlobDB", key
			case strings.Contains(v, "Titan") && key != keyMerge:
				return "Titan", key
			}
		}
	}
	return "", ""
}

// namesDBWithTTL reports whether s names the compaction filter or the merge operator of DBWithTTL.
// That wrapper appends the time of the write to each value. Such a value cannot be distinguished
// from one that a program wrote without the wrapper, so the engine does not try to remove the
// suffix.
func namesDBWithTTL(s string) bool {
	return strings.Contains(s, "TtlCompactionFilter") || strings.Contains(s, "TtlMergeOperator") || strings.Contains(s, " By TTL")
}

func (o *optionsFile) refuse(setting, advice string) error {
	return errorf(ErrUnsupported, "%s: %s: %s", o.name, setting, advice)
}

// checkReadable returns ErrUnsupported for a setting that prevents correct reads.
func (o *optionsFile) checkReadable() error {
	for _, v := range o.values(keyComparator) {
		if strings.HasSuffix(v, ".u64ts") {
			return o.refuse("comparator "+v, "user-defined timestamps are not supported")
		}
	}
	for _, key := range []string{"db_paths", "cf_paths"} {
		if v := o.get(key); v != "" {
			return o.refuse(key+" "+v, "tables must be in the database directory")
		}
	}
	return nil
}

// checkWritable returns ErrUnsupported for a setting under which RocksDB could not use the tree
// that this engine writes. An unknown prefix extractor is safe: our tables record that they have
// none, and RocksDB then does not look for prefixes in their filters.
func (o *optionsFile) checkWritable() error {
	for _, rule := range []struct {
		key  string
		safe func(v string) bool
	}{
		{"compaction_style", func(v string) bool { return v == "kCompactionStyleLevel" || v == "kCompactionStyleUniversal" }},
		{"num_levels", func(v string) bool {
			n, _ := strconv.Atoi(v)
			return n >= manifest.NumLevels
		}},
		{"table_factory", func(v string) bool { return strings.Contains(v, "BlockBasedTable") }},
		// These two reserve the last level for ingested tables.
		{"allow_ingest_behind", func(v string) bool { return v == "false" }},
		{"cf_allow_ingest_behind", func(v string) bool { return v == "false" }},
	} {
		for _, v := range o.values(rule.key) {
			if !rule.safe(v) {
				return o.refuse(rule.key+" "+v, "RocksDB could not use this engine's writes with that setting; open the database read-only")
			}
		}
	}
	return nil
}

// readSmall returns the contents of a file, up to 1 MiB.
func readSmall(fs vfs.FS, path string) ([]byte, error) { return vfs.ReadFile(fs, path, 1<<20) }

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
