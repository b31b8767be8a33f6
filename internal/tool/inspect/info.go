package inspect

import (
	"bufio"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// Info summarizes a database directory.
type Info struct {
	DBID       string `json:"db_id"`
	Manifest   string `json:"manifest"`
	VisibleSeq uint64 `json:"visible_seq"` // sequence number that new reads see
	// Last sequence number in the manifest; later writes are in the WAL.
	ManifestSeq uint64 `json:"manifest_seq"`
	LogNum      uint64 `json:"log_number"` // oldest WAL segment that is still needed
	Levels      int    `json:"levels"`     // number of non-empty levels
	Tables      int    `json:"tables"`
	// Entries in tables, including old versions and tombstones.
	Entries      uint64         `json:"entries"`
	Deletions    uint64         `json:"deletions"`
	BlobFiles    int            `json:"blob_files"`
	Space        Space          `json:"space"`
	Memory       Memory         `json:"memory"`
	Files        map[string]int `json:"files"` // number of files of each type
	DroppedTails []DroppedTail  `json:"dropped_tails,omitempty"`
	Families     []Family       `json:"column_families,omitempty"` // see familiesOf
	// Descriptions of the files that are too damaged to open.
	Damaged []string `json:"damaged,omitempty"`
	Lost    []string `json:"lost,omitempty"` // damaged files that were kept aside
	// Nil if the directory has no usable statistics.
	CumulativeWrites *CumulativeWriteStats `json:"cumulative_writes,omitempty"`
	Options          *Options              `json:"options,omitempty"`
}

// Space is the disk usage of a database, in bytes.
type Space struct {
	Tables int64 `json:"tables"`
	Blobs  int64 `json:"blobs"`
	Logs   int64 `json:"logs"`
	// Tables that are not in the tree: a writer is creating them, or its iterators still use them.
	OtherTables int64 `json:"other_tables,omitempty"`
	Reserve     int64 `json:"reserve,omitempty"`
	Total       int64 `json:"total"` // includes the manifest
}

// Memory is the memory usage of an open database, in bytes.
type Memory struct {
	Memtables     int64 `json:"memtables"`
	MemtableLimit int64 `json:"memtable_limit"` // size limit of one memtable
	Cache         int64 `json:"cache"`
	CachePinned   int64 `json:"cache_pinned"` // indexes and filters of open tables
	CacheCapacity int64 `json:"cache_capacity"`
}

// Options holds selected settings from the newest OPTIONS file.
type Options struct {
	File   string            `json:"file"`
	Values map[string]string `json:"values"` // of the database and the default column family
	// Families has the merge operators and prefix extractors of the other column families.
	Families map[string]map[string]string `json:"column_families,omitempty"`
}

// shownOptions are the RocksDB options that affect the files in the directory.
var shownOptions = []string{
	"rocksdb_version", "comparator", "compaction_style", "compression", "bottommost_compression", "num_levels",
	"merge_operator", "prefix_extractor", "enable_blob_files", "write_buffer_size", "filter_policy", "format_version", "checksum", "block_size",
}

// InfoOf describes db, which must be open on dir.
func InfoOf(db *engine.DB, dir string) (*Info, error) {
	m := db.Metrics()
	out := &Info{
		VisibleSeq: m.VisibleSeq, Files: map[string]int{}, DroppedTails: droppedTails(m.DroppedTails),
		Space: Space{
			Tables:      m.Space.Tables,
			Blobs:       m.Space.Blobs,
			Logs:        m.Space.Logs,
			OtherTables: m.Space.OtherTables,
			Reserve:     m.Space.Reserve,
			Total:       m.Space.Disk,
		},
		Memory: Memory{Memtables: m.Memtables.ActiveBytes + m.Memtables.SealedBytes, MemtableLimit: m.Memtables.Limit,
			Cache: m.Cache.Bytes, CachePinned: m.Cache.PinnedBytes, CacheCapacity: m.Cache.Capacity},
		CumulativeWrites: newCumulativeWriteStats(m.CumulativeWriteStats),
	}
	for _, c := range m.Corruptions {
		out.Damaged = append(out.Damaged, c.String())
	}
	for _, l := range m.Levels {
		out.Tables += l.Tables
		if l.Tables > 0 {
			out.Levels++
		}
	}
	set, err := manifest.Recover(vfs.OS(nil), dir, manifest.Options{})
	if err != nil {
		return nil, classify(err)
	}
	defer set.Close()
	out.DBID, out.Manifest = set.DBID(), filename.Base(filename.Manifest, set.ManifestNum())
	out.ManifestSeq, out.LogNum = set.LastSeq(), set.LogNum()
	vs := set.All()
	defer vs.Unref()
	out.BlobFiles, out.Families = len(blobsOf(vs)), familiesOf(vs)
	for _, t := range tablesOf(vs) {
		x := treeTable(dir, t)
		out.Entries += x.Entries
		out.Deletions += x.Deletions
	}
	return out, out.scanDir(dir)
}

// scanDir counts the files in dir by type, lists the lost directory and reads the newest OPTIONS
// file.
func (x *Info) scanDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	newest, found := uint64(0), false
	for _, e := range entries {
		if e.Name() == filename.LostDir && e.IsDir() {
			if x.Lost, err = fs.Glob(os.DirFS(dir), filename.LostDir+"/*"); err != nil {
				return err
			}
			continue
		}
		t, num, ok := filename.Parse(e.Name())
		if !ok {
			t = filename.Unknown
		}
		x.Files[t.String()]++
		if t == filename.Options && (!found || num > newest) {
			newest, found = num, true
		}
	}
	if !found {
		return nil
	}
	x.Options, err = readOptions(filepath.Join(dir, filename.Base(filename.Options, newest)))
	return err
}

// readOptions extracts shownOptions from the name=value lines of an OPTIONS file.
func readOptions(path string) (*Options, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	out := &Options{File: filepath.Base(path), Values: map[string]string{}, Families: map[string]map[string]string{}}
	sc := bufio.NewScanner(io.LimitReader(f, 256<<20))
	sc.Buffer(nil, 1<<20)
	for family := ""; sc.Scan(); {
		line := strings.TrimSpace(sc.Text())
		name, value, ok := strings.Cut(line, "=")
		switch {
		case strings.HasPrefix(line, "["):
			_, family, _ = strings.Cut(strings.TrimSuffix(line, `"]`), ` "`)
		case !ok || !slices.Contains(shownOptions, name):
		case family == "" || family == engine.DefaultFamily:
			out.Values[name] = value
		case (name == "merge_operator" || name == "prefix_extractor") && value != "nullptr":
			if out.Families[family] == nil {
				out.Families[family] = map[string]string{}
			}
			out.Families[family][name] = value
		}
	}
	return out, sc.Err()
}

// WriteText writes one labeled line per property.
func (x *Info) WriteText(w io.Writer, s Style) {
	l := fieldList{w, 16}
	fmt.Fprintln(w, s.heading("database "+x.DBID))
	l.line("manifest", "%s, sequence number %d, WAL from %06d.log", x.Manifest, x.ManifestSeq, x.LogNum)
	l.line("sequence number", "%d", x.VisibleSeq)
	l.line("tables", "%d on %d levels, %d entries, %d of them deletions", x.Tables, x.Levels, x.Entries, x.Deletions)
	if x.BlobFiles > 0 {
		l.line("blob files", "%d", x.BlobFiles)
	}
	l.line("space", "%s: tables %s, blob files %s, WAL %s",
		formatSize(x.Space.Total), formatSize(x.Space.Tables), formatSize(x.Space.Blobs), formatSize(x.Space.Logs))
	if x.Space.OtherTables > 0 {
		l.line("other tables", "%s, pinned by a writer's iterators, obsolete or unfinished", formatSize(x.Space.OtherTables))
	}
	if x.Space.Reserve > 0 {
		l.line("reserve", "%s of that space, for deletes on a full disk", formatSize(x.Space.Reserve))
	}
	l.line("memory", "memtables %s (limit %s each), cache %s of %s, %s of it pinned",
		formatSize(x.Memory.Memtables), formatSize(x.Memory.MemtableLimit), formatSize(x.Memory.Cache),
		formatSize(x.Memory.CacheCapacity), formatSize(x.Memory.CachePinned))
	if t := x.CumulativeWrites; t != nil {
		written := fmt.Sprintf("%s since %s, write amplification %.2f", formatSize(t.Total), t.Since.Format(time.RFC3339), t.WriteAmplification)
		if t.Gaps > 0 {
			written += ", " + t.gapsText() + " in the statistics"
		}
		l.line("written", "%s", written)
	}
	l.line("files", "%s", countText(x.Files))
	writeFamilies(l, x.Families)
	for _, d := range x.Damaged {
		l.line("damaged", "%s", d)
	}
	for _, t := range x.DroppedTails {
		l.line("torn tail", "%s", engine.DroppedTail(t))
	}
	if len(x.Lost) > 0 {
		l.line("kept aside", "%s", strings.Join(x.Lost, ", "))
	}
	if x.Options == nil {
		return
	}
	l.line("options", "%s", x.Options.File)
	writeOptions(w, "", x.Options.Values)
	for _, family := range slices.Sorted(maps.Keys(x.Options.Families)) {
		writeOptions(w, `"`+family+`": `, x.Options.Families[family])
	}
}

func writeOptions(w io.Writer, prefix string, values map[string]string) {
	for _, name := range slices.Sorted(maps.Keys(values)) {
		fmt.Fprintf(w, "    %s%s = %s\n", prefix, name, values[name])
	}
}

// Exists reports whether dir has a CURRENT file or a manifest. It does not check that the database
// is intact.
func Exists(dir string) bool {
	entries, _ := os.ReadDir(dir)
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		t, _, _ := filename.Parse(e.Name())
		return t == filename.Current || t == filename.Manifest
	})
}
