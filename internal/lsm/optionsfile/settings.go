package optionsfile

import (
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// These are the keys of a family's settings in an OPTIONS file. RocksDB takes the lines that start
// with # for comments.
const (
	KeyComparator    = "comparator"
	KeyMerge         = "merge_operator"
	KeyPrefix        = "prefix_extractor"
	KeyCompaction    = "#cambium.compaction"
	KeyCompression   = "#cambium.compression"
	KeyMinBlobSize   = "#cambium.min_blob_size"
	KeyID            = "#cambium.id"         // lets a repair name the families that only the WAL mentions
	KeyDropped       = "#cambium.dropped"    // the ID of a dropped family whose section is still in the file
	KeyEqualKeys     = "#cambium.equal_keys" // whether keys with different bytes can be equal
	KeyMergeLost     = "#cambium.merge_operator_lost"
	keyNextFile      = "#cambium.next_file" // see File.NextFile
	KeyDatabaseID    = "#cambium.db_id"
	KeyMergeChecksum = "#cambium.merge_operator_crc32"
)

// StackedBlobDBFilter is the compaction filter that identifies RocksDB's stacked BlobDB.
const StackedBlobDBFilter = "BlobIndexCompactionFilter"

// Owner returns the program that wrote the file and the setting that identifies it. It returns an
// empty owner for plain RocksDB.
func (o *File) Owner() (owner, setting string) {
	if o.Get("pebble_version") != "" {
		return "Pebble", "pebble_version"
	}
	for _, key := range []string{"compaction_filter_factory", "compaction_filter", KeyMerge, "table_factory"} {
		for _, v := range o.values(key) {
			switch {
			case NamesDBWithTTL(v):
				return "RocksDB's DBWithTTL", key
			case strings.Contains(v, StackedBlobDBFilter):
				return "RocksDB's stacked BlobDB", key
			case strings.Contains(v, "Titan") && key != KeyMerge:
				return "Titan", key
			}
		}
	}
	return "", ""
}

// NamesDBWithTTL reports whether s names the compaction filter or the merge operator of DBWithTTL.
// That wrapper appends the time of the write to each value. Such a value cannot be distinguished
// from one that a program wrote without the wrapper, so the engine does not try to remove the
// suffix.
func NamesDBWithTTL(s string) bool {
	return strings.Contains(s, "TtlCompactionFilter") || strings.Contains(s, "TtlMergeOperator") || strings.Contains(s, " By TTL")
}

// Refuse returns ErrUnsupported for a setting of the file.
func (o *File) Refuse(setting, advice string) error {
	return dberr.Errorf(dberr.ErrUnsupported, "%s: %s: %s", o.Name, setting, advice)
}

// CheckReadable returns ErrUnsupported for a setting that prevents correct reads.
func (o *File) CheckReadable() error {
	for _, v := range o.values(KeyComparator) {
		if strings.HasSuffix(v, ".u64ts") {
			return o.Refuse("comparator "+v, "user-defined timestamps are not supported")
		}
	}
	for _, key := range []string{"db_paths", "cf_paths"} {
		if v := o.Get(key); v != "" {
			return o.Refuse(key+" "+v, "tables must be in the database directory")
		}
	}
	return nil
}

// CheckWritable returns ErrUnsupported for a setting under which RocksDB could not use the tree
// that this engine writes. An unknown prefix extractor is safe: our tables record that they have
// none, and RocksDB then does not look for prefixes in their filters.
func (o *File) CheckWritable() error {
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
				return o.Refuse(rule.key+" "+v, "RocksDB could not use this engine's writes with that setting; open the database read-only")
			}
		}
	}
	return nil
}
