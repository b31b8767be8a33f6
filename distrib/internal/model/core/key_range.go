package core

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// KeyRange selects stored keys of one partition of an ordered namespace.
type KeyRange struct {
	Start, End []byte // Start is inclusive and End exclusive
	Reverse    bool   // visit the keys in descending order
}

// Token returns the token of all keys in r.
func (r *KeyRange) Token() ring.Token { return ring.TokenOf(r.Start) }

// Contains reports whether a stored key is in r.
func (r *KeyRange) Contains(key []byte) bool {
	return bytes.Compare(r.Start, key) <= 0 && bytes.Compare(key, r.End) < 0
}

var errSpansPartitions = errors.New(`the range spans partitions: give a prefix that includes the first slash, such as "user42/"`)

// Range returns the range of the user keys that have the given prefix, and lie from start up to but
// not including end. Each of the three may be empty.
//
// Range returns nil if the keys can be in several partitions. It returns an error instead if the
// caller has asked for bounds or for the reverse order, which exist only within a partition.
func (n *Namespace) Range(prefix, start, end []byte, reverse bool) (*KeyRange, error) {
	if len(start) == 0 && len(end) == 0 && !reverse && !(n.IsOrdered() && slices.Contains(prefix, '/')) {
		return nil, nil
	}
	if !n.IsOrdered() {
		return nil, errors.New("start, end and reverse need an ordered namespace: create one with kvctl namespace create NAME --ordered")
	}
	within := prefix
	if !slices.Contains(prefix, '/') && len(end) > 0 {
		within = start[:bytes.IndexByte(start, '/')+1]
	}
	partition, _, ok := bytes.Cut(within, []byte("/"))
	if !ok {
		return nil, errSpansPartitions
	}
	for _, bound := range [][]byte{start, end} {
		if len(bound) > 0 && !bytes.HasPrefix(bound, within[:len(partition)+1]) {
			return nil, fmt.Errorf("the range spans partitions: start and end are whole keys, and %.80q does not begin with %.80q",
				bound, within[:len(partition)+1])
		}
	}
	if len(end) > 0 && bytes.Compare(start, end) > 0 {
		return nil, fmt.Errorf("start %.80q is greater than end %.80q: start is the lower bound, also in reverse order", start, end)
	}
	if len(end) == 0 || bytes.Compare(end, successor(within)) > 0 {
		end = successor(within)
	}
	return &KeyRange{n.Stored(slices.MaxFunc([][]byte{within, start}, bytes.Compare)), n.Stored(end), reverse}, nil
}

// successor returns the lowest key above all keys with the given prefix, which contains a slash.
func successor(prefix []byte) []byte {
	next := bytes.Clone(prefix)
	for next[len(next)-1] == 0xff {
		next = next[:len(next)-1]
	}
	next[len(next)-1]++
	return next
}

// CheckWatch returns an error unless a key or a prefix in n can be watched.
func (n *Namespace) CheckWatch(key []byte, isPrefix bool) error {
	switch {
	case isPrefix && !n.IsOrdered():
		return errors.New("a prefix can be watched only in an ordered namespace: create one with kvctl namespace create NAME --ordered")
	case isPrefix && !slices.Contains(key, '/'):
		return errSpansPartitions
	}
	return n.CheckKey(key)
}

// CheckWatchSize returns an error if a prefix has too many keys or bytes to be watched.
func CheckWatchSize(prefix []byte, keys, bytes int) error {
	if keys > distrib.MaxWatchKeys || bytes > distrib.MaxWatchBytes {
		return fmt.Errorf("watch %.80q: the prefix has more than %d keys or %d MiB; watch a longer prefix, or a key that every writer updates",
			prefix, distrib.MaxWatchKeys, distrib.MaxWatchBytes>>20)
	}
	return nil
}
