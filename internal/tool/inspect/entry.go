package inspect

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// Pair is a key and its value, as printed by a scan. Its JSON form is the input format of kvctl db
// load.
type Pair struct {
	Key
	Value
	Expires time.Time `json:"expires,omitzero"` // omitted from text output
}

// NewPair copies key and value into a Pair. If value is nil, the pair has no value. expires is zero
// if the value does not expire.
func NewPair(key, value []byte, expires time.Time) *Pair {
	p := &Pair{Key: NewKey(key), Expires: expires.UTC()}
	if value != nil {
		p.Value = NewValue(value)
	}
	return p
}

// WriteText writes the escaped key, a tab and the escaped value on one line. With Style.Hex it
// writes both in hex, separated by a space. It omits an absent value and never truncates one.
func (p *Pair) WriteText(w io.Writer, s Style) {
	between := "\t"
	if s.Hex {
		between = " "
	}
	line := s.Bytes(p.Key.Bytes())
	if !p.Value.IsAbsent() {
		line += between + s.Bytes(p.Value.Bytes())
	}
	io.WriteString(w, line+"\n")
}

// Entry is one version of a key, as stored in a table or a WAL record.
type Entry struct {
	Key
	Seq  uint64 `json:"seq"`
	Kind string `json:"kind"` // SET, DEL, MERGE, ENTITY (a value with a TTL), BLOBINDEX, RANGEDEL, ...
	// ColumnFamily is the ID of the column family of an entry in a WAL record.
	ColumnFamily uint32 `json:"column_family,omitempty"`
	Value
	// Expires is the expiry time of a value with a TTL.
	Expires *time.Time `json:"expires,omitempty"`
	// Blob is the location of the value of a BLOBINDEX entry.
	Blob *BlobRef `json:"blob,omitempty"`
	// BlobColumns maps the name of each column of an ENTITY that is in a blob file to its location.
	BlobColumns map[string]*BlobRef `json:"blob_columns,omitempty"`
	// To is the exclusive end key of a RANGEDEL entry. Key is its start.
	To *Key `json:"to,omitempty"`
	// Problem is set if the value could not be decoded. Value then holds the stored bytes.
	Problem string `json:"problem,omitempty"`
}

// BlobRef is the location of a value in a blob file.
type BlobRef struct {
	File        uint64 `json:"file"`
	Offset      uint64 `json:"offset"`
	Size        uint64 `json:"size"`
	Compression string `json:"compression"`
}

// newEntry copies an entry and decodes its value according to its kind.
func newEntry(k ikey.Key, value []byte) *Entry {
	e := &Entry{Key: NewKey(k.User), Seq: k.Seq(), Kind: k.Kind().String()}
	switch k.Kind() {
	case ikey.KindDelete, ikey.KindSingleDelete:
	case ikey.KindRangeDelete:
		to := NewKey(value)
		e.To = &to
	case ikey.KindEntity:
		e.decodeEntity(value)
	case ikey.KindBlobIndex:
		var err error
		if e.Blob, err = newBlobRef(value); err != nil {
			e.Value, e.Problem = NewValue(value), err.Error()
		}
	default:
		e.Value = NewValue(value)
	}
	return e
}

func newBlobRef(index []byte) (*BlobRef, error) {
	idx, err := blob.DecodeIndex(index)
	if err != nil {
		return nil, err
	}
	return &BlobRef{File: idx.File, Offset: idx.Offset, Size: idx.Size, Compression: idx.Compression.String()}, nil
}

// String describes the location.
func (r *BlobRef) String() string {
	return fmt.Sprintf("%06d.blob at %d, %d bytes, %s", r.File, r.Offset, r.Size, r.Compression)
}

// decodeBlobColumns fills in BlobColumns, and returns the entity without those columns.
func (e *Entry) decodeBlobColumns(value []byte) (entity.Entity, error) {
	columns, err := entity.Columns(value)
	if err != nil {
		return entity.Entity{}, err
	}
	var x entity.Entity
	e.BlobColumns = map[string]*BlobRef{}
	for _, c := range columns {
		if c.InBlob {
			e.BlobColumns[string(c.Name)], err = newBlobRef(c.Value)
		} else {
			err = x.SetColumn(c.Name, c.Value)
		}
		if err != nil {
			e.BlobColumns = nil
			return x, err
		}
	}
	return x, nil
}

func (e *Entry) decodeEntity(value []byte) {
	decode := entity.Decode
	if !entity.IsInline(value) {
		decode = e.decodeBlobColumns
	}
	x, err := decode(value)
	if err != nil {
		e.Value, e.Problem = NewValue(value), err.Error()
		return
	}
	if x.Value != nil {
		e.Value = NewValue(x.Value)
	}
	if x.HasExpiry {
		at := time.UnixMilli(x.ExpiryMillis).UTC()
		e.Expires = &at
	}
}

// WriteText writes the entry as one line.
func (e *Entry) WriteText(w io.Writer, s Style) { fmt.Fprintln(w, e.text(s)) }

func (e *Entry) text(s Style) string {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s#%d,%s", s.Bytes(e.Key.Bytes()), e.Seq, e.Kind)
	if e.To != nil {
		fmt.Fprintf(&b, " .. %s (exclusive)", s.Bytes(e.To.Bytes()))
	}
	if e.Blob != nil {
		fmt.Fprintf(&b, " => %v", e.Blob)
	}
	if !e.Value.IsAbsent() {
		fmt.Fprintf(&b, " => %s", s.value(e.Value.Bytes()))
	}
	for _, name := range slices.Sorted(maps.Keys(e.BlobColumns)) {
		fmt.Fprintf(&b, " (column %q in %v)", name, e.BlobColumns[name])
	}
	if e.Expires != nil {
		fmt.Fprintf(&b, " (expires %s)", e.Expires.Format(timeFormat))
	}
	b.WriteString(familyText(e.ColumnFamily))
	if e.Problem != "" {
		b.WriteString("  " + s.problem(e.Problem))
	}
	return b.String()
}

// familyText returns the suffix for a line about something in a column family. It is empty for the
// default family.
func familyText(id uint32) string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf("  (column family %d)", id)
}

const timeFormat = "2006-01-02T15:04:05.000Z"
