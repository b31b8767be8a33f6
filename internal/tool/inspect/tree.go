package inspect

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// Tree describes the LSM tree of a database.
type Tree struct {
	// Levels has the total tables and bytes of the column families, and the highest runs and score.
	Levels []Level `json:"levels"`
	// Families is empty if the database has only the default column family.
	Families []FamilyTree `json:"column_families,omitempty"`
	Tables   []TreeTable  `json:"tables,omitempty"`
	Blobs    []BlobMeta   `json:"blobs"`
	// Writes counts the bytes written since the database was opened. It is nil for a read-only
	// database.
	Writes *WriteStats `json:"writes,omitempty"`
	// Nil if the directory has no usable statistics.
	CumulativeWrites *CumulativeWriteStats `json:"cumulative_writes,omitempty"`
}

// FamilyTree describes the levels of one column family.
type FamilyTree struct {
	ID     uint32  `json:"id"`
	Name   string  `json:"name"`
	Levels []Level `json:"levels"`
}

// Level is one level of the tree.
type Level struct {
	Level  int     `json:"level"`
	Tables int     `json:"tables"`
	Bytes  int64   `json:"bytes"`
	Runs   int     `json:"runs"`  // sorted runs: one per table in L0, at most one in other levels
	Score  float64 `json:"score"` // above 1, the level needs compaction
}

// TreeTable is a table's manifest metadata together with some of its properties.
type TreeTable struct {
	TableMeta
	Entries        uint64 `json:"entries"`
	Deletions      uint64 `json:"deletions"`
	RangeDeletions uint64 `json:"range_deletions"`
	Compression    string `json:"compression"`
	Problem        string `json:"problem,omitempty"` // set if the properties could not be read
}

// TreeOf describes the LSM tree of db, which must be open on dir. If family is not empty, it
// leaves out the other column families. If tables is set, it also opens and lists every table.
func TreeOf(db *engine.DB, dir, family string, tables bool) (*Tree, error) {
	m := db.Metrics()
	out := &Tree{Blobs: []BlobMeta{}, Writes: NewWriteStats(m.WriteStats), CumulativeWrites: newCumulativeWriteStats(m.CumulativeWriteStats)}
	out.Levels = levelsOf(m.Levels)
	set, err := manifest.Recover(vfs.OS(nil), dir, manifest.Options{})
	if err != nil {
		return nil, classify(err)
	}
	defer set.Close()
	all := set.All()
	defer all.Unref()
	var vs manifest.Versions
	for _, f := range m.Families {
		i := slices.IndexFunc(all, func(v *manifest.Version) bool { return v.Name == f.Name })
		if i < 0 || (family != "" && family != f.Name) { // if i < 0, a writer has just dropped it
			continue
		}
		vs = append(vs, all[i])
		if len(m.Families) > 1 {
			out.Families = append(out.Families, FamilyTree{all[i].ID, f.Name, levelsOf(f.Levels)})
		}
		if family != "" {
			out.Levels = levelsOf(f.Levels)
		}
	}
	out.Blobs = blobsOf(vs)
	if !tables {
		return out, nil
	}
	for _, t := range tablesOf(vs) {
		out.Tables = append(out.Tables, treeTable(dir, t))
	}
	return out, nil
}

func levelsOf(levels []engine.LevelMetrics) (out []Level) {
	for _, l := range levels {
		out = append(out, Level{Level: l.Level, Tables: l.Tables, Bytes: l.Bytes, Runs: l.Runs, Score: l.Score})
	}
	return out
}

func treeTable(dir string, meta TableMeta) TreeTable {
	out := TreeTable{TableMeta: meta}
	t, err := OpenTable(filepath.Join(dir, filename.Base(filename.Table, meta.Num)))
	if err != nil {
		out.Problem = err.Error()
		return out
	}
	defer t.Close()
	p := t.r.Properties()
	out.Entries, out.Deletions, out.RangeDeletions, out.Compression = p.NumEntries, p.NumDeletions, p.NumRangeDeletions, p.Compression
	return out
}

// WriteText writes the non-empty levels and their totals, followed by any blob files, tables and
// write statistics.
func (t *Tree) WriteText(w io.Writer, s Style) {
	if len(t.Families) == 0 {
		writeLevels(w, s, t.Levels)
	}
	for i, f := range t.Families {
		if i > 0 {
			fmt.Fprintln(w)
		}
		fmt.Fprintln(w, s.heading(fmt.Sprintf("column family %d %q", f.ID, f.Name)))
		writeLevels(w, s, f.Levels)
	}
	if len(t.Blobs) > 0 {
		fmt.Fprintln(w)
		g := s.newGrid(0)
		g.Row("blob file", "values", "size", "garbage values", "garbage size")
		for _, b := range t.Blobs {
			g.Row(b.File, b.Values, formatSize(b.Bytes), b.Garbage, formatSize(b.GarbageBytes))
		}
		g.Print(w)
	}
	if len(t.Tables) > 0 {
		fmt.Fprintln(w)
		t.writeTables(w, s)
	}
	if t.Writes != nil {
		fmt.Fprintln(w)
		t.Writes.WriteText(w, s)
	}
	if t.CumulativeWrites != nil {
		fmt.Fprintln(w)
		t.CumulativeWrites.WriteText(w, s)
	}
}

func (t *Tree) writeTables(w io.Writer, s Style) {
	g := s.newGrid(0, 1, 7, 8)
	g.Row("level", "table", "size", "entries", "deletions", "oldest seq", "newest seq", "compression", "keys")
	for i := range t.Tables {
		x := &t.Tables[i]
		keys := fmt.Sprintf("%s .. %s", s.Bytes(x.Smallest.Bytes()), s.Bytes(x.Largest.Bytes())) + familyText(x.ColumnFamily)
		if x.Problem != "" {
			keys += "  " + x.Problem
		}
		g.Row(fmt.Sprintf("L%d", x.Level), x.File, formatSize(x.Size), x.Entries, x.Deletions, x.SmallestSeq, x.LargestSeq, x.Compression, keys)
	}
	g.Print(w)
}

func writeLevels(w io.Writer, s Style, levels []Level) {
	g := s.newGrid(0)
	g.Row("level", "tables", "size", "runs", "score")
	tables, runs, bytes := 0, 0, int64(0)
	for _, l := range levels {
		tables, runs, bytes = tables+l.Tables, runs+l.Runs, bytes+l.Bytes
		if l.Tables > 0 {
			g.Row(fmt.Sprintf("L%d", l.Level), l.Tables, formatSize(l.Bytes), l.Runs, fmt.Sprintf("%.2f", l.Score))
		}
	}
	g.Row("all", tables, formatSize(bytes), runs, "")
	g.Print(w)
}
