package sstable

import (
	"bytes"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Prefix is one of RocksDB's built-in prefix extractors, which map a user key to its first bytes.
// The zero Prefix extracts nothing.
type Prefix struct {
	n      int
	capped bool
}

const fixedPrefixName, cappedPrefixName = "rocksdb.FixedPrefix.", "rocksdb.CappedPrefix."

// NewPrefix returns the extractor of the first n bytes. A shorter key is its own prefix if capped
// is true, and otherwise has none.
func NewPrefix(n int, capped bool) Prefix { return Prefix{n, capped} }

// ParsePrefix is the inverse of Name. It returns the zero Prefix for any other name.
func ParsePrefix(name string) Prefix {
	digits, capped := strings.CutPrefix(name, cappedPrefixName)
	n, _ := strconv.Atoi(strings.TrimPrefix(digits, fixedPrefixName))
	if p := (Prefix{n, capped}); n > 0 && p.Name() == name {
		return p
	}
	return Prefix{}
}

// Name returns RocksDB's name for the extractor, or "" for the zero Prefix.
func (p Prefix) Name() string {
	switch {
	case p.n <= 0:
		return ""
	case p.capped:
		return cappedPrefixName + strconv.Itoa(p.n)
	}
	return fixedPrefixName + strconv.Itoa(p.n)
}

// of returns the prefix of user, if it has one.
func (p Prefix) of(user []byte) (prefix []byte, ok bool) {
	return user[:max(0, min(p.n, len(user)))], p.n > 0 && (p.capped || len(user) >= p.n)
}

// ofRange returns the prefix that all keys in the bytewise range [lower, upper) have, if any.
func (p Prefix) ofRange(lower, upper []byte) (prefix []byte, ok bool) {
	if p.n <= 0 || len(lower) < p.n || upper == nil {
		return nil, false
	}
	prefix = lower[:p.n]
	if bytes.HasPrefix(upper, prefix) {
		return prefix, true
	}
	// upper may also be the first key after those with the prefix.
	last := len(upper) - 1
	return prefix, last >= 0 && last < p.n && bytes.Equal(upper[:last], prefix[:last]) &&
		int(upper[last]) == int(prefix[last])+1 && bytes.Count(prefix[last+1:], []byte{0xff}) == p.n-last-1
}

// addPrefix adds the prefix of user to the filter, unless it is the same as the previous one.
func (w *Writer) addPrefix(user []byte) {
	if prefix, ok := w.opts.Prefix.of(user); ok && (len(prefix) == 0 || !bytes.Equal(prefix, w.prefix)) {
		w.prefix = append(w.prefix[:0], prefix...)
		w.filter.add(prefix)
	}
}

// MayContainRange checks the prefixes in the table's filter. It returns false only if the table has
// no point entry in [lower, upper). That requires all keys in the range to have the same prefix.
func (r *Reader) MayContainRange(lower, upper []byte) (bool, error) {
	prefix, ok := r.prefix.ofRange(lower, upper)
	if !ok || !r.hasFilter || r.order != ikey.Bytewise {
		return true, nil
	}
	// Some RocksDB releases omit prefixes at the boundaries of partitions. Only Cambium records a
	// file number without a session ID.
	if r.partitionedFilter && (r.props.SessionID != "" || r.props.OriginalFile == 0) {
		return true, nil
	}
	return r.mayContain(lower, ikey.MaxSeq, prefix)
}

// filterKey returns the key under which the filter holds user. ok is false if it holds none.
func (r *Reader) filterKey(user []byte) (key []byte, ok bool) {
	if !r.order.Distinct() {
		return nil, false
	}
	if r.props.wholeKeyFiltering {
		return user, r.hasFilter
	}
	key, ok = r.prefix.of(user)
	return key, ok && r.hasFilter && !r.partitionedFilter
}
