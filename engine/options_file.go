package engine

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// optionsFile holds the contents of one of RocksDB's OPTIONS files.
//
// The engine writes such a file only if the column families or their settings differ from those in
// the newest file. It keeps all other lines of that file. It writes none for a database without
// column families, comparators, merge operators and prefix extractors.
//
// The first line of a file that the engine has written is a comment with a checksum of the rest.
type optionsFile struct {
	name     string // empty if the database has no such file
	sections []*optionsSection
	damage   error // ErrCorruption if the file does not match its checksum
}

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

// readOptions reads an OPTIONS file. It reads a damaged one a second time, in case the damage was
// in the read, because a repair would make the loss permanent.
func (d *directory) readOptions(num uint64) (o *optionsFile, _ error) {
	for range 2 {
		b, err := vfs.ReadFile(d.fs, filename.Path(d.path, filename.Options, num), maxOptionsBytes)
		if err != nil {
			return nil, err
		}
		o = newOptionsFile(filename.Base(filename.Options, num), string(b))
		if o.damage == nil {
			break
		}
	}
	return o, nil
}

func newOptionsFile(name, text string) *optionsFile {
	o := &optionsFile{name: name}
	if rest, ok := strings.CutPrefix(text, filename.OptionsChecksumPrefix); ok {
		var sum string
		if sum, text, _ = strings.Cut(rest, "\n"); sum != textChecksum(text) {
			o.damage = errorf(ErrCorruption,
				"corruption: %s does not match its checksum: run kvctl db repair, or remove its first line if you have edited it", name)
		}
	}
	o.sections = parseOptions(text)
	return o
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

// family returns the section with the options of the named column family, or nil.
func (o *optionsFile) family(name string) *optionsSection {
	i := slices.IndexFunc(o.sections, func(s *optionsSection) bool { return s.kind == familySectionKind && s.family == name })
	if i < 0 {
		return nil
	}
	return o.sections[i]
}

// forget removes the sections of the named column family from o, but not from the file.
func (o *optionsFile) forget(family string) {
	o.sections = slices.DeleteFunc(o.sections, func(s *optionsSection) bool { return s.family == family })
}

// These are the shortest texts that RocksDB accepts for an OPTIONS file and for a column family.
// The filter policy makes RocksDB use the filters in the tables.
const (
	minimalOptions = "[Version]\n  rocksdb_version=7.8.3\n  options_file_version=1.1\n[DBOptions]\n"
	minimalFamily  = "[CFOptions \"%[1]s\"]\n[TableOptions/BlockBasedTable \"%[1]s\"]\n  filter_policy=bloomfilter:10:false\n"
)

// withFamilies returns the text of a file like o that describes the given column families. It
// returns "" if o already does.
func (o *optionsFile) withFamilies(families []*Family) string {
	out := &optionsFile{}
	names := make(map[string]bool)
	for _, f := range families {
		names[f.meta.Name] = true
	}
	changed := false
	for _, s := range o.sections {
		if s.family != "" && !names[s.family] {
			changed = true
		} else {
			out.sections = append(out.sections, &optionsSection{s.kind, s.family, slices.Clone(s.lines)})
		}
	}
	if out.family(DefaultFamily) == nil { // there is no file yet, or it is unusable
		out.sections = parseOptions(minimalOptions)
	}
	byFamily := make(map[string]*optionsSection)
	for _, s := range slices.Backward(out.sections) {
		if s.kind == familySectionKind {
			byFamily[s.family] = s
		}
	}
	for _, f := range families {
		section := byFamily[f.meta.Name]
		if section == nil {
			added := parseOptions(fmt.Sprintf(minimalFamily, optionEscaper.Replace(f.meta.Name)))
			section, out.sections = added[0], append(out.sections, added...)
			changed = changed || f.meta.ID != 0
		}
		changed = f.storeSettings(section) || changed
	}
	if !changed {
		return ""
	}
	var text strings.Builder
	for _, s := range out.sections {
		text.WriteString(strings.Join(s.lines, "\n") + "\n")
	}
	return filename.OptionsChecksumPrefix + textChecksum(text.String()) + "\n" + text.String()
}

// saveOptions makes the newest OPTIONS file describe the given families. If it has to write a new
// file, that gets a number from newFileNum, and replaces the older ones. The caller must hold
// db.familiesMu, unless Open is still running.
func (db *DB) saveOptions(families []*Family, newFileNum func() uint64) error {
	text := db.storedOptions.withFamilies(families)
	if text == "" {
		return nil
	}
	num := newFileNum()
	name := filename.Base(filename.Options, num)
	if err := filename.Publish(db.reserve, db.dir, name, num, []byte(text)); err != nil {
		return err
	}
	db.writeStats.add("manifest", -1, "", int64(len(text)))
	db.storedOptions = newOptionsFile(name, text)
	if dir, err := listDirectory(db.fs, db.dir); err == nil {
		for _, old := range dir.nums[filename.Options] {
			if old < num {
				_ = db.fs.Remove(filename.Path(db.dir, filename.Options, old)) // only the newest file counts
			}
		}
	}
	return nil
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
	e := f.Close()
	if err == nil {
		err = e
	}
	return err
}
