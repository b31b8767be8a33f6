package inspect

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Key is a user key in a report. It sets Plain if the key is valid UTF-8, and Base64 otherwise.
type Key struct {
	Plain  *string `json:"key,omitempty"`
	Base64 []byte  `json:"key64,omitempty"`
}

// NewKey copies b into a Key.
func NewKey(b []byte) Key {
	plain, raw := plainOrRaw(b)
	return Key{plain, raw}
}

// Bytes returns the key's bytes.
func (k Key) Bytes() []byte { return bytesOf(k.Plain, k.Base64) }

// Value is a value in a report. It sets Plain if the value is valid UTF-8, and Base64 otherwise.
// The zero Value represents the absence of a value.
type Value struct {
	Plain  *string `json:"value,omitempty"`
	Base64 []byte  `json:"value64,omitempty"`
}

// NewValue copies b into a Value.
func NewValue(b []byte) Value {
	plain, raw := plainOrRaw(b)
	return Value{plain, raw}
}

// Bytes returns the value's bytes, or nil for the zero Value.
func (v Value) Bytes() []byte { return bytesOf(v.Plain, v.Base64) }

// IsAbsent reports whether v is the zero Value. An empty value is not absent.
func (v Value) IsAbsent() bool { return v.Plain == nil && v.Base64 == nil }

func plainOrRaw(b []byte) (plain *string, raw []byte) {
	s := string(b)
	if utf8.ValidString(s) {
		return &s, nil
	}
	return nil, []byte(s)
}

func bytesOf(plain *string, raw []byte) []byte {
	if plain != nil {
		return []byte(*plain)
	}
	return raw
}

// Bound is the smallest or largest internal key of a table.
type Bound struct {
	Key
	Seq  uint64 `json:"seq"`
	Kind string `json:"kind"`
	// Exclusive is true if the bound is the end key of a range tombstone, which the table does not
	// cover.
	Exclusive bool `json:"exclusive,omitempty"`
}

func newBound(k ikey.Key) Bound {
	return Bound{Key: NewKey(k.User), Seq: k.Seq(), Kind: k.Kind().String(), Exclusive: k.IsExclusiveBound()}
}

func (b Bound) text(s Style) string {
	if b.Exclusive {
		return s.Bytes(b.Bytes()) + " (exclusive)"
	}
	return fmt.Sprintf("%s#%d,%s", s.Bytes(b.Bytes()), b.Seq, b.Kind)
}

// Escape returns b as one line of printable text. It keeps printable UTF-8, doubles backslashes,
// and writes newline, tab and carriage return as \n, \t and \r. It writes every other byte as \xNN.
// The encoding is reversible.
func Escape(b []byte) string {
	var out strings.Builder
	for len(b) > 0 {
		r, n := utf8.DecodeRune(b)
		switch {
		case r == '\\':
			out.WriteString(`\\`)
		case r == '\n':
			out.WriteString(`\n`)
		case r == '\t':
			out.WriteString(`\t`)
		case r == '\r':
			out.WriteString(`\r`)
		case r == utf8.RuneError && n <= 1, !strconv.IsPrint(r):
			for _, c := range b[:n] {
				fmt.Fprintf(&out, `\x%02x`, c)
			}
		default:
			out.WriteRune(r)
		}
		b = b[n:]
	}
	return out.String()
}

// Bytes formats b as hex if s.Hex is set, and with Escape otherwise.
func (s Style) Bytes(b []byte) string {
	if s.Hex {
		return hex.EncodeToString(b)
	}
	return Escape(b)
}

// maxShownValueBytes is the length at which values are truncated unless Style.Full is set.
const maxShownValueBytes = 64

// value formats a value like Bytes, but truncates it unless s.Full is set.
func (s Style) value(b []byte) string {
	if s.Full || len(b) <= maxShownValueBytes {
		return s.Bytes(b)
	}
	cut := maxShownValueBytes
	for i := range utf8.UTFMax { // do not split a UTF-8 sequence
		if utf8.RuneStart(b[maxShownValueBytes-i]) {
			cut = maxShownValueBytes - i
			break
		}
	}
	return fmt.Sprintf("%s… (%d bytes)", s.Bytes(b[:cut]), len(b))
}
