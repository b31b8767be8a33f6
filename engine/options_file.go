package engine

import (
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// optionsFile holds the settings in one of RocksDB's OPTIONS files. The engine never modifies these
// files.
type optionsFile struct {
	name     string
	values   map[string]string // of the database and its default column family; unset ones are absent
	families []string          // the other column families, quoted
}

func (d *directory) readOptions(num uint64) (*optionsFile, error) {
	b, err := readSmall(d.fs, filename.Path(d.path, filename.Options, num))
	if err != nil {
		return nil, err
	}
	o := &optionsFile{name: filename.Base(filename.Options, num), values: map[string]string{}}
	skip := false
	for line := range strings.Lines(string(b)) {
		line = strings.TrimSpace(line)
		if strings.HasPrefix(line, "[") {
			family, isFamily := strings.CutPrefix(strings.TrimSuffix(line, "]"), "[CFOptions ")
			if skip = isFamily && family != `"default"`; skip {
				o.families = append(o.families, family)
			}
		} else if key, value, _ := strings.Cut(line, "="); !skip && value != "nullptr" && strings.Trim(value, "{}") != "" {
			o.values[key] = optionUnescaper.Replace(value)
		}
	}
	return o, nil
}

var optionUnescaper = strings.NewReplacer(`\\`, `\`, `\:`, ":", `\#`, "#")

// owner returns the program that wrote the file and the setting that identifies it. It returns an
// empty owner for plain RocksDB.
func (o *optionsFile) owner() (owner, setting string) {
	if o.values["pebble_version"] != "" {
		return "Pebble", "pebble_version"
	}
	for _, key := range []string{"compaction_filter_factory", "compaction_filter", "merge_operator", "table_factory"} {
		switch v := o.values[key]; {
		case namesDBWithTTL(v):
			return "RocksDB's DBWithTTL", key
		case strings.Contains(v, "BlobIndexCompactionFilter"):
			return "RocksDB's stacked BlobDB", key
		case strings.Contains(v, "Titan"):
			return "Titan", key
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

// checkReadable returns ErrUnsupported for a setting that prevents correct reads. A merge operator
// does not, because tables and WALs with merge operands are refused whatever the settings.
func (o *optionsFile) checkReadable() error {
	if len(o.families) > 0 {
		return o.refuse("column family "+o.families[0], "only the default column family is supported; export the others with RocksDB")
	}
	if v := o.values["comparator"]; v != "" && v != bytewiseComparator {
		return o.refuse("comparator "+v, "only "+bytewiseComparator+" is supported")
	}
	for _, key := range []string{"db_paths", "cf_paths"} {
		if v := o.values[key]; v != "" {
			return o.refuse(key+" "+v, "tables must be in the database directory")
		}
	}
	return nil
}

// checkWritable returns ErrUnsupported for a setting under which RocksDB could not use the tree
// that this engine writes. A prefix extractor is safe: our tables record that they have none, and
// RocksDB then does not look for prefixes in their filters.
func (o *optionsFile) checkWritable() error {
	for _, rule := range []struct {
		key  string
		safe func(v string) bool
	}{
		{"compaction_style", func(v string) bool { return v == "kCompactionStyleLevel" || v == "kCompactionStyleUniversal" }},
		{"num_levels", func(v string) bool { n, _ := strconv.Atoi(v); return n >= manifest.NumLevels }},
		{"table_factory", func(v string) bool { return strings.Contains(v, "BlockBasedTable") }},
		// These two reserve the last level for ingested tables.
		{"allow_ingest_behind", func(v string) bool { return v == "false" }},
		{"cf_allow_ingest_behind", func(v string) bool { return v == "false" }},
	} {
		if v := o.values[rule.key]; v != "" && !rule.safe(v) {
			return o.refuse(rule.key+" "+v, "RocksDB could not use this engine's writes with that setting; open the database read-only")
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
	if e := f.Close(); err == nil {
		err = e
	}
	return err
}
