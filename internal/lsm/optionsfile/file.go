// Package optionsfile parses, checks and encodes RocksDB's OPTIONS files. File describes the
// format. The engine decides which settings to store, and when to write a file. A File is not safe
// for concurrent modification.
package optionsfile

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// File holds the contents of one of RocksDB's OPTIONS files.
//
// The engine writes such a file only if the column families or their settings differ from those in
// the newest file. It keeps all other lines of that file. It writes none for a database without
// column families, comparators, merge operators and prefix extractors.
//
// A file that the engine has written consists of parts. Each starts with a comment that has the
// checksum and the length of the rest of the part. The first part is written atomically. Creating
// or dropping a family appends another, so that the cost does not grow with the number of families.
type File struct {
	Name string // empty if the database has no such file
	Text string // the contents when the file was read
	Size int64  // its present length
	Index
	Damage error // dberr.ErrCorruption if the file does not match its checksum

	Own          bool // the engine has written the file
	Appendable   bool // this DB has written the file and its copy, so no other database shares them
	NeedsRewrite bool // the file and its copy have to be replaced even if no setting changes

	Drops   int    // families that this DB has dropped since it wrote the file
	DropNum uint64 // a number that the last of those drops has reserved for the next file
}

// Index holds the sections of an OPTIONS file, and indexes them as they are added.
type Index struct {
	Sections   []*Section
	byName     map[string]*Section // the first section with the options of each family
	byID       map[string]*Section // by KeyID
	dropped    map[string]bool     // the values of KeyDropped
	unnumbered bool                // the section of some family has no valid ID
}

// Add appends sections.
func (o *Index) Add(sections ...*Section) {
	if o.Sections == nil {
		o.byName, o.byID, o.dropped = map[string]*Section{}, map[string]*Section{}, map[string]bool{}
	}
	o.Sections = append(o.Sections, sections...)
	for _, s := range sections {
		if id := s.Get(KeyDropped); id != "" {
			o.dropped[id] = true
		}
		id := s.Get(KeyID)
		_, err := strconv.ParseUint(id, 10, 32)
		if err == nil {
			o.byID[id] = cmp.Or(o.byID[id], s)
		}
		if s.Kind == FamilySectionKind {
			o.byName[s.Family] = cmp.Or(o.byName[s.Family], s)
			o.unnumbered = o.unnumbered || err != nil
		}
	}
}

// Replace discards all sections and adds the given ones.
func (o *Index) Replace(sections []*Section) {
	*o = Index{}
	o.Add(sections...)
}

// Family returns the section with the options of the named column family, or nil.
func (o *Index) Family(name string) *Section { return o.byName[name] }

// Section is a section of an OPTIONS file, or the lines before the first section.
type Section struct {
	Kind   string   // for example "DBOptions" or "CFOptions"
	Family string   // the column family that the section is about, if any
	lines  []string // including the heading
}

// FamilySectionKind is the kind of the section with the options of a column family.
const FamilySectionKind = "CFOptions"

const maxOptionsBytes = 256 << 20

// Read reads an OPTIONS file. It reads a damaged one a second time, in case the damage
// was in the read, because a repair would make the loss permanent. A bad sector in
// CAMBIUM-OPTIONS makes that copy read as empty.
func Read(fsys vfs.FS, dir, name string) (o *File, _ error) {
	read := vfs.ReadFile
	if name == filename.Base(filename.OptionsCopy, 0) {
		read = vfs.ReadExpendable
	}
	for range 2 {
		b, err := read(fsys, filename.Join(dir, name), maxOptionsBytes)
		if err != nil {
			return nil, err
		}
		o = New(name, string(b))
		if o.Damage == nil && !o.NeedsRewrite {
			break
		}
	}
	return o, nil
}

// New parses a file. It ignores an appended part that is not intact, because a crash can
// tear it. CheckComplete finds out whether the part was needed.
func New(name, text string) *File {
	o := &File{Name: name, Text: text, Size: int64(len(text)), Own: strings.HasPrefix(text, filename.OptionsChecksumPrefix)}
	for rest := text; rest != ""; {
		part, after, intact := cutPart(rest)
		if !intact && rest != text {
			o.NeedsRewrite = true
			break
		}
		if !intact && o.Own {
			o.Damage = dberr.Errorf(dberr.ErrCorruption,
				"corruption: %s does not match its checksum", name)
		}
		o.Add(Parse(part)...)
		rest = after
	}
	for id := range o.dropped {
		o.ForgetComparator(id)
	}
	return o
}

// cutPart returns the first part of text without its header, and the text after it. If that
// part is not intact, it takes up all of text.
func cutPart(text string) (part, rest string, intact bool) {
	body, ok := strings.CutPrefix(text, filename.OptionsChecksumPrefix)
	if !ok {
		return text, "", false
	}
	header, body, _ := strings.Cut(body, "\n")
	sum, length, _ := strings.Cut(header, " ")
	n, err := strconv.Atoi(length)
	if err != nil || n < 0 || n > len(body) || sum != Checksum(body[:n]) {
		return body, "", false
	}
	return body[:n], body[n:], true
}

// EncodePart is the inverse of cutPart.
func EncodePart(sections []*Section) string {
	var text strings.Builder
	for _, s := range sections {
		text.WriteString(strings.Join(s.lines, "\n") + "\n")
	}
	return fmt.Sprintf("%s%s %d\n%s", filename.OptionsChecksumPrefix, Checksum(text.String()), text.Len(), text.String())
}

// CheckComplete returns ErrCorruption if the engine has written o, and a family has no section.
func (o *File) CheckComplete(families manifest.Versions) error {
	if !o.Own {
		return nil
	}
	for _, v := range families {
		if o.Family(v.Name) == nil {
			return dberr.Errorf(dberr.ErrCorruption, "corruption: %s has lost the settings of column family %q", o.Name, v.Name)
		}
	}
	return nil
}

// Parse splits text into sections.
func Parse(text string) (sections []*Section) {
	for line := range strings.Lines(text) {
		if heading, ok := strings.CutPrefix(strings.TrimSpace(line), "["); ok || len(sections) == 0 {
			s := &Section{}
			if ok {
				s.Kind, s.Family, _ = strings.Cut(strings.TrimSuffix(heading, "]"), ` "`)
				s.Family = optionUnescaper.Replace(strings.TrimSuffix(s.Family, `"`))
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

// Clone returns a copy of s that can be changed independently.
func (s *Section) Clone() *Section {
	return &Section{s.Kind, s.Family, slices.Clone(s.lines)}
}

// find returns the index of the line that sets key, or -1, and the value on that line.
func (s *Section) find(key string) (int, string) {
	for i, line := range s.lines {
		if k, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok && k == key {
			return i, optionUnescaper.Replace(value)
		}
	}
	return -1, ""
}

// Get returns the value of key, or "" if it is unset. s may be nil.
func (s *Section) Get(key string) string {
	if s == nil {
		return ""
	}
	if _, value := s.find(key); value != "nullptr" && strings.Trim(value, "{}") != "" {
		return value
	}
	return ""
}

// Set sets key to value, and reports whether that is a change.
func (s *Section) Set(key, value string) bool {
	if s.Get(key) == value {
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

// Remove removes the line that sets key, if there is one.
func (s *Section) Remove(key string) {
	if i, _ := s.find(key); i >= 0 {
		s.lines = slices.Delete(s.lines, i, i+1)
	}
}

// values returns the values that key has in the sections that set it.
func (o *File) values(key string) (values []string) {
	for _, s := range o.Sections {
		if v := s.Get(key); v != "" {
			values = append(values, v)
		}
	}
	return values
}

// Get returns the first value of key, or "".
func (o *File) Get(key string) string { return cmp.Or(o.values(key)...) }

// Forget removes the sections of the named column family from o, but not from the file.
func (o *File) Forget(family string) {
	if o.Family(family) != nil {
		o.Replace(slices.DeleteFunc(o.Sections, func(s *Section) bool { return s.Family == family }))
		o.Appendable = false
	}
}

// These are the shortest texts that RocksDB accepts for an OPTIONS file and for a column family.
// The filter policy makes RocksDB use the filters in the tables.
const (
	minimalOptions = "[Version]\n  rocksdb_version=7.8.3\n  options_file_version=1.1\n[DBOptions]\n"
	minimalFamily  = "[CFOptions \"%[1]s\"]\n[TableOptions/BlockBasedTable \"%[1]s\"]\n  filter_policy=bloomfilter:10:false\n"
)

// Minimal returns the sections of a file that has only the default column family.
func Minimal() []*Section {
	return append(Parse(minimalOptions), NewFamily(manifest.DefaultFamilyName)...)
}

// NewFamily returns the sections of a column family without any settings of its own.
func NewFamily(name string) []*Section {
	return Parse(fmt.Sprintf(minimalFamily, optionEscaper.Replace(name)))
}

// Encode returns the contents of the file. NextFile is above the numbers of all present tables.
// databaseID may be empty.
func (o *File) Encode(nextFile uint64, databaseID string) string {
	o.Family(manifest.DefaultFamilyName).Set(KeyDatabaseID, databaseID)
	o.Family(manifest.DefaultFamilyName).Set(keyNextFile, strconv.FormatUint(nextFile, 10))
	return EncodePart(o.Sections)
}

// ForgetComparator keeps the section of a dropped family from deciding Comparator.DistinctKeys.
func (o *File) ForgetComparator(id string) {
	if s := o.byID[id]; s != nil {
		s.Remove(KeyComparator)
	}
}

// NextFile returns the lowest number of a file that was created after o, or 0 if o lacks it.
func (o *File) NextFile() uint64 {
	num, _ := strconv.ParseUint(o.Family(manifest.DefaultFamilyName).Get(keyNextFile), 10, 64)
	return num
}

// ShowsDrop reports whether o proves that a column family that once existed has been dropped. The
// engine lists the ID of a family before it creates it. RocksDB lists no IDs.
func (o *File) ShowsDrop(id uint32) bool {
	if o.Damage != nil || o.Family(manifest.DefaultFamilyName) == nil {
		return false
	}
	text := strconv.FormatUint(uint64(id), 10)
	// A section without an ID could be the family's.
	return o.dropped[text] || (o.byID[text] == nil && !o.unnumbered)
}

// Checksum returns the CRC-32 of text in hex.
func Checksum(text string) string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(text))) }
