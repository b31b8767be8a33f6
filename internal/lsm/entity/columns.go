package entity

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

// These are the column types of version 2.
const (
	typeInline = 0x01
	typeBlob   = 0x11
)

// Column is one column of an entity. Its slices alias the encoded bytes.
type Column struct {
	Name, Value []byte
	InBlob      bool // Value is an encoded blob index
}

// Selection chooses the columns that Inline keeps.
type Selection uint8

// These are the selections.
const (
	AllColumns Selection = iota
	ExpiryOnly
)

// HasExpiry reports whether b is a valid entity of any version that has an expiry time.
func HasExpiry(b []byte) bool {
	if IsInline(b) {
		e, err := Decode(b)
		return err == nil && e.HasExpiry
	}
	columns, _ := Columns(b)
	return slices.ContainsFunc(columns, func(c Column) bool { return string(c.Name) == expiryColumn })
}

// IsInline reports whether b is an entity of version 1, which cannot refer to blob files.
func IsInline(b []byte) bool { return len(b) > 0 && b[0] == inlineVersion }

// Inline converts an entity for which IsInline is false to version 1, with only the selected
// columns. For each of them that is stored in a blob file, it calls fetch with the encoded blob
// index. It returns errors from fetch unchanged. The result does not alias b.
func Inline(b []byte, keep Selection, fetch func(index []byte) ([]byte, error)) ([]byte, error) {
	columns, err := Columns(b)
	if err != nil {
		return nil, err
	}
	var index []byte
	parts := [][]byte{nil} // the header, then the values
	for _, c := range columns {
		if keep == ExpiryOnly && string(c.Name) != expiryColumn {
			continue
		}
		if c.InBlob {
			if c.Value, err = fetch(c.Value); err != nil {
				return nil, err
			}
		}
		index = binary.AppendUvarint(index, uint64(len(c.Name)))
		index = append(index, c.Name...)
		index = binary.AppendUvarint(index, uint64(len(c.Value)))
		parts = append(parts, c.Value)
	}
	parts[0] = append(binary.AppendUvarint([]byte{inlineVersion}, uint64(len(parts)-1)), index...)
	return bytes.Join(parts, nil), nil
}

// Columns returns the columns of an entity for which IsInline is false. An unknown version or
// column type produces an error that matches corrupt.ErrUnsupported.
func Columns(b []byte) ([]Column, error) {
	version, rest, err := uvarint32(b, "version")
	if err != nil {
		return nil, err
	}
	if version != blobVersion {
		return nil, versionError(version)
	}
	// The column count is also the length of the first section, which has the types.
	var lengths [4]uint64
	for i := range lengths {
		if lengths[i], rest, err = uvarint32(rest, "section length"); err != nil {
			return nil, err
		}
	}
	var sections [4][]byte
	for i, n := range lengths {
		if sections[i], rest, err = take(rest, n, "section"); err != nil {
			return nil, err
		}
	}
	types, names, values := sections[0], fields{sections[1], sections[3]}, fields{sections[2], rest}
	var columns []Column
	for i, typ := range types {
		c := Column{InBlob: typ == typeBlob}
		if c.Name, err = names.next("column name"); err != nil {
			return nil, err
		}
		if c.Value, err = values.next("column value"); err != nil {
			return nil, err
		}
		if i > 0 && bytes.Compare(columns[i-1].Name, c.Name) >= 0 {
			return nil, orderError(columns[i-1].Name, c.Name)
		}
		if typ != typeInline && typ != typeBlob {
			return nil, corrupt.Unsupportedf("type %#02x of wide column %q", typ, c.Name)
		}
		columns = append(columns, c)
	}
	if n := len(names.lengths) + len(names.data) + len(values.lengths) + len(values.data); n > 0 {
		return nil, fmt.Errorf("%w: %d bytes belong to no column", ErrMalformed, n)
	}
	return columns, nil
}

func versionError(version uint64) error {
	if version <= inlineVersion {
		return fmt.Errorf("%w: version %d", ErrMalformed, version)
	}
	return corrupt.Unsupportedf("wide-column entity version %d", version)
}

func orderError(prev, name []byte) error {
	return fmt.Errorf("%w: columns %q and %q are out of order", ErrMalformed, prev, name)
}

// fields is a sequence of byte strings whose lengths are stored apart from their contents.
type fields struct{ lengths, data []byte }

func (f *fields) next(field string) (b []byte, err error) {
	var n uint64
	if n, f.lengths, err = uvarint32(f.lengths, field+" length"); err != nil {
		return nil, err
	}
	b, f.data, err = take(f.data, n, field)
	return b, err
}

// take splits b after n bytes.
func take(b []byte, n uint64, field string) (head, rest []byte, err error) {
	if n > uint64(len(b)) {
		return nil, nil, fmt.Errorf("%w: %s has length %d, but only %d bytes remain", ErrMalformed, field, n, len(b))
	}
	return b[:n:n], b[n:], nil
}
