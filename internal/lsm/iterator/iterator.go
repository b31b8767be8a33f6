// Package iterator defines the interface for iterating over sorted entries, which memtables and
// tables implement. It also combines iterators: NewMerging merges overlapping inputs, and NewConcat
// concatenates disjoint ones.
//
//	it := iterator.NewMerging(order, mem.NewIterator(), table.NewIterator(opts))
//	defer it.Close()
//	for ok := it.First(); ok; ok = it.Next() {
//		use(it.Key(), it.Value())
//	}
//	if err := it.Err(); err != nil { ... }
//
// An iterator is not safe for concurrent use.
package iterator

import "github.com/cambiumdb/cambium/internal/lsm/ikey"

// Iterator iterates over entries in the order of ikey.Order.CompareKeys. A new iterator is not
// positioned.
//
// Every positioning method reports whether the iterator is now at an entry. It returns false if the
// iterator is exhausted or has failed, and Err distinguishes the two cases. An error is sticky
// until the next call to First, Last, SeekGE or SeekLT.
//
// After the iterator has moved past the last entry, Next keeps returning false and Prev moves to
// the last entry. After it has moved before the first entry, Prev keeps returning false and Next
// moves to the first entry.
//
// Key and Value may be called only while the iterator is at an entry. Their results are valid until
// the next positioning call or Close, so the caller must copy them to retain them.
type Iterator interface {
	First() bool
	Last() bool
	SeekGE(target ikey.Key) bool // moves to the first entry >= target
	SeekLT(target ikey.Key) bool // moves to the last entry < target
	Next() bool
	Prev() bool
	Valid() bool
	Key() ikey.Key
	Value() []byte
	Err() error
	Close() error
}
