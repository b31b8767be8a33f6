package inspect

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/block"
)

// Table describes a table file.
type Table struct {
	File          string           `json:"file"`
	Size          int64            `json:"size"`
	FormatVersion uint32           `json:"format_version"`
	Checksum      string           `json:"checksum"`
	Metaindex     BlockHandle      `json:"metaindex"`
	Index         Index            `json:"index"`
	Filter        Filter           `json:"filter"`
	MetaBlocks    []MetaBlock      `json:"meta_blocks"`
	Data          Data             `json:"data"`
	GlobalSeq     *uint64          `json:"global_seq,omitempty"` // set for an ingested table
	Properties    Properties       `json:"properties"`
	RangeDels     []RangeTombstone `json:"range_tombstones"`
	Blocks        []Block          `json:"blocks,omitempty"`
	Problem       string           `json:"problem,omitempty"` // if set, Data and Blocks are incomplete
}

// BlockHandle is the location of a block's payload in a table file.
type BlockHandle struct {
	Offset uint64 `json:"offset"`
	Size   uint64 `json:"size"`
}

func newBlockHandle(h block.Handle) BlockHandle { return BlockHandle{h.Offset, h.Size} }

// String implements fmt.Stringer.
func (p BlockHandle) String() string { return fmt.Sprintf("%d bytes at %#x", p.Size, p.Offset) }

// Index describes a table's index.
type Index struct {
	BlockHandle
	Type       string `json:"type"`
	Partitions int    `json:"partitions"`
	UserKeys   bool   `json:"user_keys"` // index keys have no sequence numbers
	Delta      bool   `json:"delta"`     // block handles are delta-encoded
}

// Filter describes a table's filter.
type Filter struct {
	Kind        string `json:"kind"` // "none" if the table has no filter
	Bytes       int    `json:"bytes"`
	Partitioned bool   `json:"partitioned"`
	Used        bool   `json:"used"` // false if the filter or its prefix extractor is unknown
}

// MetaBlock is a block that is listed in the metaindex.
type MetaBlock struct {
	Name string `json:"name"`
	BlockHandle
}

// Data summarizes the data blocks.
type Data struct {
	Blocks        int            `json:"blocks"`
	Bytes         uint64         `json:"bytes"` // total size of the payloads
	ByCompression map[string]int `json:"by_compression"`
}

// Block describes one data block.
type Block struct {
	BlockHandle
	Compression string `json:"compression"`
	Separator   Key    `json:"separator"` // greater than or equal to every key in the block
}

// RangeTombstone is one or more range deletions with the same bounds. Each sequence number in Seqs
// deletes the older entries in [From, To). The ranges of a table may overlap.
type RangeTombstone struct {
	From Key      `json:"from"`
	To   Key      `json:"to"`
	Seqs []uint64 `json:"seqs"`
}

// WriteText writes the tombstone as one line.
func (r RangeTombstone) WriteText(w io.Writer, s Style) {
	fmt.Fprintf(w, "[%s, %s) %s\n", s.Bytes(r.From.Bytes()), s.Bytes(r.To.Bytes()), seqText(r.Seqs))
}

func seqText(seqs []uint64) string {
	parts := make([]string, len(seqs))
	for i, q := range seqs {
		parts[i] = fmt.Sprintf("#%d", q)
	}
	return strings.Join(parts, " ")
}

// Properties is the content of a table's properties block. Missing properties are zero.
type Properties struct {
	Entries        uint64            `json:"entries"` // includes range tombstones
	Deletions      uint64            `json:"deletions"`
	RangeDeletions uint64            `json:"range_deletions"`
	MergeOperands  uint64            `json:"merge_operands"`
	DataBlocks     uint64            `json:"data_blocks"`
	RawKeyBytes    uint64            `json:"raw_key_bytes"`
	RawValueBytes  uint64            `json:"raw_value_bytes"`
	DataBytes      uint64            `json:"data_bytes"`
	IndexBytes     uint64            `json:"index_bytes"`
	FilterBytes    uint64            `json:"filter_bytes"`
	Compression    string            `json:"compression"`
	Comparator     string            `json:"comparator"`
	FilterPolicy   string            `json:"filter_policy"`
	MergeOperator  string            `json:"merge_operator"`
	PrefixExtract  string            `json:"prefix_extractor"`
	ColumnFamily   string            `json:"column_family"`
	DBID           string            `json:"db_id"`
	SessionID      string            `json:"session_id"`
	OriginalFile   uint64            `json:"original_file"`
	Created        *time.Time        `json:"created,omitempty"`
	ExpiryCount    uint64            `json:"expiring_entries"`
	ExpiryMin      *time.Time        `json:"first_expiry,omitempty"`
	ExpiryMax      *time.Time        `json:"last_expiry,omitempty"`
	Other          map[string]string `json:"other,omitempty"` // values are escaped with Escape
}

func newProperties(p sstable.Properties) Properties {
	out := Properties{
		Entries: p.NumEntries, Deletions: p.NumDeletions, RangeDeletions: p.NumRangeDeletions, MergeOperands: p.NumMergeOperands,
		DataBlocks: p.NumDataBlocks, RawKeyBytes: p.RawKeySize, RawValueBytes: p.RawValueSize,
		DataBytes: p.DataSize, IndexBytes: p.IndexSize, FilterBytes: p.FilterSize,
		Compression: p.Compression, Comparator: p.Comparator, FilterPolicy: p.FilterPolicy, MergeOperator: p.MergeOperator,
		PrefixExtract: p.PrefixExtractor, ColumnFamily: p.ColumnFamilyName, DBID: p.DBID, SessionID: p.SessionID,
		OriginalFile: p.OriginalFile, Created: unixTime(p.FileCreationTime), ExpiryCount: p.ExpiryCount,
	}
	if out.Created == nil {
		out.Created = unixTime(p.CreationTime)
	}
	if p.ExpiryCount > 0 {
		lo, hi := time.UnixMilli(int64(p.ExpiryMin)).UTC(), time.UnixMilli(int64(p.ExpiryMax)).UTC()
		out.ExpiryMin, out.ExpiryMax = &lo, &hi
	}
	for name, v := range p.User {
		if name == sstable.PropertyKeys {
			v = fmt.Sprintf("(%d bytes)", len(v))
		}
		if out.Other == nil {
			out.Other = map[string]string{}
		}
		out.Other[name] = Escape([]byte(v))
	}
	return out
}

// unixTime converts Unix seconds to a UTC time. It returns nil if n is 0 or implausibly large.
func unixTime(n uint64) *time.Time {
	if n == 0 || n > 1<<40 {
		return nil
	}
	t := time.Unix(int64(n), 0).UTC()
	return &t
}

// TableFile is an open table file.
type TableFile struct {
	path string
	r    *sstable.Reader
}

// OpenTable opens the table file at path. The caller must close it.
func OpenTable(path string) (*TableFile, error) {
	f, err := vfs.OS(nil).Open(path, vfs.Direct)
	if err != nil {
		return nil, err
	}
	_, num, _ := filename.Parse(filepath.Base(path))
	r, err := sstable.Open(f, sstable.ReaderOptions{FileNum: num})
	if err != nil {
		return nil, classify(err)
	}
	return &TableFile{path: path, r: r}, nil
}

// Close closes the file.
func (t *TableFile) Close() error { return t.r.Close() }

// Properties returns the table's properties. Unlike Describe, it reads no data blocks.
func (t *TableFile) Properties() Properties { return newProperties(t.r.Properties()) }

var indexTypes = map[uint32]string{0: "binary search", 1: "hash", 2: "partitioned", 3: "binary search with first keys"}

// Describe returns the table's metadata. If blocks is set, the report lists every data block. If a
// data block is damaged, Describe returns both a partial report and an error.
func (t *TableFile) Describe(blocks bool) (*Table, error) {
	l, err := t.r.Layout(0)
	p := t.r.Properties()
	out := &Table{
		File: l.File, Size: l.Size, FormatVersion: l.FormatVersion, Checksum: l.Checksum.String(),
		Metaindex: newBlockHandle(l.Metaindex),
		Index: Index{
			BlockHandle: newBlockHandle(l.Index),
			Type:        indexTypes[p.IndexType],
			Partitions:  l.Partitions,
			UserKeys:    p.IndexKeyIsUserKey,
			Delta:       p.IndexValueIsDelta,
		},
		Filter:     Filter{Kind: l.Filter.Description, Bytes: l.Filter.Bytes, Partitioned: l.Filter.Partitioned, Used: l.Filter.Present && l.Filter.Known},
		Data:       Data{ByCompression: map[string]int{}},
		Properties: newProperties(p),
		RangeDels:  []RangeTombstone{},
	}
	if err != nil {
		out.Problem = err.Error()
	}
	if l.Ingested {
		out.GlobalSeq = &l.GlobalSeq
	}
	for _, m := range l.Meta {
		out.MetaBlocks = append(out.MetaBlocks, MetaBlock{m.Name, newBlockHandle(m.Handle)})
	}
	for _, b := range l.Blocks {
		out.Data.Blocks++
		out.Data.Bytes += b.Handle.Size
		out.Data.ByCompression[b.Compression.String()]++
		if blocks {
			out.Blocks = append(out.Blocks, Block{newBlockHandle(b.Handle), b.Compression.String(), NewKey(b.Separator)})
		}
	}
	ranges := t.r.RangeDels()
	for i, s := range ranges {
		if i == 0 || !bytes.Equal(s.Start, ranges[i-1].Start) || !bytes.Equal(s.End, ranges[i-1].End) {
			out.RangeDels = append(out.RangeDels, RangeTombstone{From: NewKey(s.Start), To: NewKey(s.End)})
		}
		last := &out.RangeDels[len(out.RangeDels)-1]
		last.Seqs = append(last.Seqs, s.Seq)
	}
	return out, classify(err)
}

// Range selects entries of a table. The zero value selects all of them.
type Range struct {
	From, To []byte // user keys in [From, To); nil means unbounded
	Limit    int    // maximum number of entries; 0 means no limit
}

// Entries calls visit for each point entry in r, in order. It stops if visit returns an error. Use
// Describe to get the range tombstones.
func (t *TableFile) Entries(r Range, visit func(*Entry) error) error {
	it := t.r.NewIterator(sstable.IterOptions{Compaction: true})
	defer it.Close()
	ok := false
	if r.From != nil {
		ok = it.SeekGE(ikey.Seek(r.From, ikey.MaxSeq))
	} else {
		ok = it.First()
	}
	for n := 0; ok && (r.Limit <= 0 || n < r.Limit); n++ {
		k := it.Key()
		if r.To != nil && t.r.Order().Compare(k.User, r.To) >= 0 {
			break
		}
		if err := visit(newEntry(k, it.Value())); err != nil {
			return err
		}
		ok = it.Next()
	}
	return classify(it.Err())
}

// TableCheck is the result of verifying a table file.
type TableCheck struct {
	File       string `json:"file"`
	OK         bool   `json:"ok"`
	Problem    string `json:"problem,omitempty"` // first problem found
	Size       int64  `json:"size"`
	Blocks     uint64 `json:"blocks"`  // data blocks read
	Entries    uint64 `json:"entries"` // includes range tombstones
	Deletions  uint64 `json:"deletions"`
	RangeDels  uint64 `json:"range_deletions"`
	FilterKeys uint64 `json:"filter_keys"` // keys that were checked against the filter
}

// VerifyTable reads the whole table file at path and checks its checksums, key order, entry counts
// and filter. It always returns a report, and also returns an error if the table is damaged or
// unreadable.
func VerifyTable(ctx context.Context, path string) (*TableCheck, error) {
	out := &TableCheck{File: filepath.Base(path)}
	t, err := OpenTable(path)
	if err != nil {
		out.Problem = err.Error()
		return out, err
	}
	stats, err := t.r.Verify(ctx)
	out.Size = t.r.Size()
	out.Blocks, out.Entries, out.Deletions, out.RangeDels, out.FilterKeys = stats.Blocks, stats.Entries, stats.Deletions, stats.RangeDels, stats.FilterKeys
	if err = errors.Join(err, t.Close()); err != nil {
		out.Problem = err.Error()
		return out, classify(err)
	}
	out.OK = true
	return out, nil
}

// WriteText writes the result on one line.
func (c *TableCheck) WriteText(w io.Writer, s Style) {
	state := "ok"
	if !c.OK {
		state = s.problem("DAMAGED")
	}
	fmt.Fprintf(w, "%s: %s, %s, %d blocks, %d entries (%d deletions, %d of them ranges), %d keys found by the filter\n",
		c.File, state, formatSize(c.Size), c.Blocks, c.Entries, c.Deletions, c.RangeDels, c.FilterKeys)
}

// WriteText writes one labeled line per property.
func (t *Table) WriteText(w io.Writer, s Style) {
	fmt.Fprintln(w, s.heading(t.File))
	l := fieldList{w, 16}
	l.line("size", "%s", formatSize(t.Size))
	l.line("format_version", "%d, checksum %s", t.FormatVersion, t.Checksum)
	l.line("metaindex", "%v", t.Metaindex)
	index := fmt.Sprintf("%v, %s", t.Index.BlockHandle, t.Index.Type)
	if t.Index.Partitions > 0 {
		index += fmt.Sprintf(" (%d partitions)", t.Index.Partitions)
	}
	if t.Index.UserKeys {
		index += ", user keys"
	}
	if t.Index.Delta {
		index += ", delta-encoded handles"
	}
	l.line("index", "%s", index)
	filter := t.Filter.Kind
	if filter != "none" {
		filter += fmt.Sprintf(", %s", formatSize(t.Filter.Bytes))
		if !t.Filter.Used {
			filter += ", not used"
		}
	}
	l.line("filter", "%s", filter)
	l.line("data", "%d blocks, %s: %s", t.Data.Blocks, formatSize(t.Data.Bytes), countText(t.Data.ByCompression))
	if t.Problem != "" {
		l.line("error", "%s", s.problem(t.Problem))
	}
	for _, m := range t.MetaBlocks {
		l.line("meta block", "%s, %v", m.Name, m.BlockHandle)
	}
	if t.GlobalSeq != nil {
		l.line("ingested", "every entry has sequence number %d", *t.GlobalSeq)
	}
	t.Properties.writeText(l)
	for _, r := range t.RangeDels {
		fmt.Fprint(w, "  range tombstone   ")
		r.WriteText(w, s)
	}
	if len(t.Blocks) > 0 {
		g := s.newGrid(2, 3)
		g.Indent = "  "
		g.Row("offset", "bytes", "compression", "up to key")
		for _, b := range t.Blocks {
			g.Row(fmt.Sprintf("%#x", b.Offset), b.Size, b.Compression, s.Bytes(b.Separator.Bytes()))
		}
		g.Print(w)
	}
}

func (p *Properties) writeText(l fieldList) {
	l.line("entries", "%d, %d deletions, %d of them ranges", p.Entries, p.Deletions, p.RangeDeletions)
	if p.MergeOperands > 0 {
		l.line("merge operands", "%d", p.MergeOperands)
	}
	l.line("raw", "%s keys, %s values", formatSize(p.RawKeyBytes), formatSize(p.RawValueBytes))
	l.line("stored", "%s data, %s index, %s filter", formatSize(p.DataBytes), formatSize(p.IndexBytes), formatSize(p.FilterBytes))
	for _, f := range []struct{ name, value string }{
		{"compression", p.Compression}, {"comparator", p.Comparator}, {"filter policy", p.FilterPolicy},
		{"merge operator", p.MergeOperator}, {"prefix extractor", p.PrefixExtract}, {"column family", p.ColumnFamily},
		{"db id", p.DBID}, {"session id", p.SessionID},
	} {
		if f.value != "" && f.value != "nullptr" {
			l.line(f.name, "%s", f.value)
		}
	}
	if p.OriginalFile != 0 {
		l.line("written as", "%06d.sst", p.OriginalFile)
	}
	if p.Created != nil {
		l.line("created", "%s", p.Created.Format(time.RFC3339))
	}
	if p.ExpiryCount > 0 {
		l.line("expiring", "%d entries, %s to %s", p.ExpiryCount, p.ExpiryMin.Format(timeFormat), p.ExpiryMax.Format(timeFormat))
	}
	for _, name := range slices.Sorted(maps.Keys(p.Other)) {
		l.line("property", "%s = %s", name, p.Other[name])
	}
}

// countText formats counts sorted by name, for example "3 snappy, 1 zstd".
func countText(counts map[string]int) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%d %s", counts[name], name))
	}
	if len(parts) == 0 {
		return "none"
	}
	return strings.Join(parts, ", ")
}
