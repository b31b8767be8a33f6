package iterator

import (
	"sort"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Entry is a key and its value.
type Entry struct {
	Key   ikey.Key
	Value []byte
}

// Slice is an Iterator over entries in memory. It never fails.
type Slice struct {
	order      *ikey.Order // set by tests
	entries    []Entry
	pos        int // -1 before the first entry, len(entries) after the last
	positioned bool
}

// NewSlice returns an iterator over entries, which must be sorted bytewise and must not change
// while the iterator is in use.
func NewSlice(entries []Entry) *Slice { return &Slice{entries: entries} }

func (s *Slice) set(pos int) bool {
	s.pos, s.positioned = pos, true
	return s.Valid()
}

// First moves to the first entry.
func (s *Slice) First() bool { return s.set(0) }

// Last moves to the last entry.
func (s *Slice) Last() bool {
	return s.set(len(s.entries) - 1)
}

// SeekGE moves to the first entry at or after target.
func (s *Slice) SeekGE(target ikey.Key) bool { return s.set(s.search(target)) }

// SeekLT moves to the last entry before target.
func (s *Slice) SeekLT(target ikey.Key) bool { return s.set(s.search(target) - 1) }

func (s *Slice) search(target ikey.Key) int {
	return sort.Search(len(s.entries), func(i int) bool { return s.order.CompareKeys(s.entries[i].Key, target) >= 0 })
}

// Next moves to the next entry.
func (s *Slice) Next() bool {
	if !s.positioned || s.pos >= len(s.entries) {
		return false
	}
	return s.set(s.pos + 1)
}

// Prev moves to the previous entry.
func (s *Slice) Prev() bool {
	if !s.positioned || s.pos < 0 {
		return false
	}
	return s.set(s.pos - 1)
}

// Valid reports whether the iterator is at an entry.
func (s *Slice) Valid() bool { return s.positioned && s.pos >= 0 && s.pos < len(s.entries) }

// Key returns the current key.
func (s *Slice) Key() ikey.Key { return s.entries[s.pos].Key }

// Value returns the current value.
func (s *Slice) Value() []byte { return s.entries[s.pos].Value }

// Err returns nil.
func (s *Slice) Err() error { return nil }

// Close drops the reference to the entries.
func (s *Slice) Close() error {
	*s = Slice{}
	return nil
}
