package core

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of paging
//
// Rebuilds, joins, healing, hints, scans and backups all read a token range in pages. Keys come in
// the order of the Store (CompareKeys). The cursor is a token and a key, KeysRequest.First and
// KeysRequest.After, so a page can end between two keys with the same token.
//
// Pages reads from one node. A caller that reads from several sends them the same request, cuts
// the replies to a common end with KeysRequest.Align, and continues with KeysRequest.Advance.

// KeysRequest asks a node for one page of its keys in a token range.
type KeysRequest struct {
	First, Last uint64 // inclusive bounds on the high 64 bits of tokens
	// After, if not empty, is a key with the token First. The page starts after it.
	After []byte
	// Range, if not nil, limits the page to a part of one partition, whose token must be First.
	Range   *KeyRange
	Content Content
	Source  Source
	// A page ends once it has Limit entries or, unless Bytes is 0, that many bytes.
	Limit, Bytes int
	// Filter selects the keys of ListDots, ListRecords and ListVersions. A node that has skipped
	// many keys ends its page early.
	Filter KeyFilter
	// Acceptor applies only to ListRecords and ListVersions. If it asks for the status, the page
	// also lists the keys that have an accepted value but no record yet.
	Acceptor AcceptorQuery
	// MaxRecordBytes, if not 0, ends a page of ListRecords or ListCopy at a larger record.
	MaxRecordBytes int
	// Keys applies only to ListRecords. If it is not empty, the node looks up these keys, in this
	// order, instead of scanning the range.
	Keys [][]byte
	// KnownHash applies only to ListVersions. If it is set and equals the Page.VersionsHash of the
	// reply, the node sets only Page.Known.
	KnownHash uint64
}

// Content selects the keys of a page, and the fields of their entries.
type Content uint8

const (
	// ListDots lists the keys that have a record, with its dots.
	ListDots Content = iota
	// ListRecords lists the same keys, with their records.
	ListRecords
	// ListRegisters lists the keys that have a register, with its state.
	ListRegisters
	// ListMarked lists the keys that the node has marked for reaping, with their registers. An
	// entry has dots if the key's record is marked and has not changed since.
	ListMarked
	// ListUnlearned lists the keys whose register has accepted a version that their record lacks.
	ListUnlearned
	// ListBallots is like ListRegisters, but the states have empty values.
	ListBallots
	// ListVersions is like ListRecords, but omits the bytes of the values.
	ListVersions
	// ListCopy is like ListRecords, but an entry also has the Head.Register of its key. A value
	// that a record shares with its register is thus sent once.
	ListCopy
)

// Source selects the state in which a replica must be to answer a KeysRequest.
type Source uint8

const (
	// FromAny accepts incomplete data. A node still refuses a corrupt range.
	FromAny Source = iota
	// FromReadable requires a replica that serves reads.
	FromReadable
	// FromComplete is for a caller that builds its own copy from the page. A node returns
	// ErrDamaged while it lacks the data itself, but answers during the rebuild after a crash.
	FromComplete
	// FromSalvage means that an operator has accepted a loss of data in the range. The node lists
	// the entries that it can still read, which may be outdated.
	FromSalvage
)

// Page is the reply to a KeysRequest.
type Page struct {
	Entries []PageEntry
	// End is the last key that the node has examined. It is nil if the page reaches the end of the
	// range.
	End []byte
	// Withheld is the size of the record of End, if the node has left it out because of
	// KeysRequest.MaxRecordBytes.
	Withheld int
	// Busy means that the node is serving clients, so a background copy should pause.
	Busy bool
	// Known means that the node has omitted the page because of KeysRequest.KnownHash.
	Known bool
}

// VersionsHash returns a hash of a page of ListVersions. It ignores the ballots of learned values,
// which may differ between replicas that agree. At worst, a scan then reads more registers.
func (p *Page) VersionsHash() uint64 {
	hash := xxh3.Hash(p.End)
	var b []byte
	for i := range p.Entries {
		e := &p.Entries[i]
		b = append(binary.AppendUvarint(b[:0], uint64(len(e.Key))), e.Key...)
		if !mutants.Enabled(mutants.HashPageWithoutVersions) {
			b = AppendRecord(b, e.Record)
		}
		for _, dot := range e.Acceptor.Unlearned {
			b = appendDot(b, dot)
			for _, n := range e.Acceptor.Ballot {
				b = binary.BigEndian.AppendUint64(b, n)
			}
		}
		hash = xxh3.HashSeed(b, hash)
	}
	return hash
}

// PageEntry is one entry of a page.
type PageEntry struct {
	Key      []byte
	Dots     []vclock.Dot
	Record   Record
	Register []byte         // an encoded register.State
	Acceptor AcceptorStatus // set if KeysRequest.Acceptor asked for it
}

// Bytes returns the size that k counts towards KeysRequest.Bytes: the key, the values and the
// register.
func (k PageEntry) Bytes() int {
	n := len(k.Key) + len(k.Register)
	for _, s := range k.Record {
		n += len(s.Value.Data)
	}
	return n
}

// PageBytes returns the sum of PageEntry.Bytes.
func PageBytes(entries []PageEntry) (n int) {
	for i := range entries {
		n += entries[i].Bytes()
	}
	return n
}

// Advance moves the cursor of q past end, the Page.End of its reply. It reports whether the range
// has another page.
func (q *KeysRequest) Advance(end []byte) (more bool) {
	if end == nil {
		return false
	}
	q.First, q.After = ring.TokenOf(end).Hi, end
	if mutants.Enabled(mutants.ResumeAtNextToken) {
		q.First, q.After = q.First+1, nil
		return q.First <= q.Last
	}
	return true
}

// Bounds returns the range of Store keys under prefix from the cursor of q through the key end. If
// end is nil, it extends through q.Last. With q.Range, end must be nil.
func (q *KeysRequest) Bounds(prefix, end []byte) (lower, upper []byte) {
	if q.Range != nil {
		return q.rangeBounds(prefix)
	}
	lower, upper = TokenBounds(prefix, q.First, q.Last)
	if len(q.After) > 0 {
		lower = endOfKey(prefix, q.First, q.After)
	}
	if end != nil {
		upper = endOfKey(prefix, ring.TokenOf(end).Hi, end)
	}
	return lower, upper
}

func (q *KeysRequest) rangeBounds(prefix []byte) (lower, upper []byte) {
	start, end := q.Range.Start, q.Range.End
	switch {
	case len(q.After) == 0:
	case q.Range.Reverse:
		end = slices.MinFunc([][]byte{end, q.After}, bytes.Compare)
	default:
		start = slices.MaxFunc([][]byte{start, append(slices.Clip(q.After), 0)}, bytes.Compare)
	}
	start = slices.MinFunc([][]byte{start, end}, bytes.Compare)
	return orderedBound(prefix, q.First, start), orderedBound(prefix, q.First, end)
}

// IsReverse reports whether the pages of q are in descending order.
func (q *KeysRequest) IsReverse() bool { return q.Range != nil && q.Range.Reverse }

// Compare orders two keys as the pages of q do.
func (q *KeysRequest) Compare(a, b []byte) int {
	switch {
	case q.Range == nil:
		return CompareKeys(a, b)
	case q.Range.Reverse:
		return bytes.Compare(b, a)
	}
	return bytes.Compare(a, b)
}

// Pages yields the entries that q selects, one page at a time. fetch sends one request. Pages stops
// after the first error. It leaves out the records that exceed q.MaxRecordBytes.
func Pages(q KeysRequest, fetch func(*KeysRequest) (Page, error)) iter.Seq2[[]PageEntry, error] {
	return func(yield func([]PageEntry, error) bool) {
		for more := true; more; {
			page, err := fetch(new(q))
			if err != nil {
				yield(nil, err)
				return
			}
			if len(page.Entries) > 0 && !yield(page.Entries, nil) {
				return
			}
			more = q.Advance(page.End)
		}
	}
}

// Align returns the earliest End of several nodes' replies to q, and removes the later entries from
// the others.
func (q *KeysRequest) Align(pages []Page) (end []byte) {
	for _, p := range pages {
		if p.End != nil && (end == nil || q.Compare(p.End, end) < 0) {
			end = p.End
		}
	}
	if end == nil {
		return nil
	}
	for i, p := range pages {
		n := sort.Search(len(p.Entries), func(j int) bool { return q.Compare(p.Entries[j].Key, end) > 0 })
		pages[i].Entries = p.Entries[:n]
	}
	return end
}
