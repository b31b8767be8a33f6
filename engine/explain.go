package engine

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// Explanation shows how a Get of one key is answered. It is meant for debugging, and the format of
// its strings may change.
type Explanation struct {
	// Key is the key that was passed to Explain, not a copy.
	Key []byte
	Seq uint64 // sequence number of the read
	// Steps lists the memtables and the tables that may contain the key, newest first.
	Steps []ExplainStep
	// Found reports whether Get would return a value.
	Found bool
	Size  int // length of the value in bytes, if Found
	// Answer summarizes the result, for example "found, 5 bytes" or "not found".
	Answer string
}

// ExplainStep describes the contents of one memtable or table for the explained key.
type ExplainStep struct {
	Source            string // for example "memtable", "immutable memtable 1" or "L0 000012.sst"
	Filter            string // Bloom filter result, "no" or "maybe"; empty for a memtable
	Entry             string // the newest visible entry, or empty if there is none
	RangeTombstoneSeq uint64 // newest visible range tombstone that covers the key, or 0
	Decisive          bool   // Get reads later steps only if this one has merge operands
}

// Explain reports which memtables and tables contain key and which of them determines the result of
// a Get. Unlike Get, it continues through the older ones. A missing key is not an error.
func (db *DB) Explain(key []byte) (*Explanation, error) { return db.defaultFamily.Explain(key) }

// Explain is like DB.Explain, for this family.
func (f *Family) Explain(key []byte) (*Explanation, error) {
	if err := checkComparable(f.meta.Order, key); err != nil {
		return nil, err
	}
	rs, readSeq, err := f.loadReadStateAndSeq()
	if err != nil {
		return nil, err
	}
	defer rs.unref()
	x := &Explanation{Key: key, Seq: readSeq}
	decided := false
	add := func(source, filter string, t ikey.Trailer, value []byte, ok bool, dels *rangedel.Set) {
		s := ExplainStep{Source: source, Filter: filter}
		if ok {
			s.Entry = describeEntry(t, value)
		}
		seq, covered := dels.Cover(key, readSeq)
		if covered {
			s.RangeTombstoneSeq = seq
		}
		if !decided && (ok || covered) {
			decided, s.Decisive = true, true
		}
		x.Steps = append(x.Steps, s)
	}
	for i, m := range append([]*memTable{rs.mem}, rs.immutable...) {
		name := "memtable"
		if i > 0 {
			name = fmt.Sprintf("immutable memtable %d", i)
		}
		t, value, ok := m.Get(key, readSeq)
		add(name, "", t, value, ok, m.RangeDels())
	}
	for level := range rs.version.Levels {
		for _, t := range rs.version.Find(level, key) {
			r, err := f.db.tables.Acquire(t)
			if err != nil {
				return nil, err
			}
			defer r.Release()
			filter := "maybe"
			if may, err := r.MayContain(key); err != nil {
				return nil, classify(err)
			} else if !may {
				filter = "no"
			}
			value, ok, err := r.Get(key, readSeq)
			if err != nil {
				return nil, classify(err)
			}
			add(fmt.Sprintf("L%d %s", level, filename.Base(filename.Table, t.Num)), filter, value.Trailer, value.Bytes, ok, r.TruncatedRangeDels())
			value.Release()
		}
	}
	err = rs.getAt(key, readSeq, 0, func(value []byte) error {
		x.Found, x.Size = true, len(value)
		return nil
	})
	switch {
	case err == nil:
		x.Answer = fmt.Sprintf("found, %d bytes", x.Size)
	case errors.Is(err, ErrNotFound):
		x.Answer = "not found"
	default:
		return nil, err
	}
	return x, nil
}

func describeEntry(t ikey.Trailer, value []byte) string {
	s := fmt.Sprintf("#%d %s", t.Seq(), t.Kind())
	switch t.Kind() {
	case ikey.KindSet, ikey.KindMerge:
		s += fmt.Sprintf(", %d bytes", len(value))
	case ikey.KindEntity:
		if e, err := entity.Decode(value); err == nil && e.HasExpiry {
			s += fmt.Sprintf(", %d bytes, expires at Unix millisecond %d", len(e.Value), e.ExpiryMillis)
		}
		if refs, _ := blob.References(nil, t.Kind(), value); len(refs) > 0 {
			s += fmt.Sprintf(", %d columns in blob files", len(refs))
		}
	case ikey.KindBlobIndex:
		if idx, err := blob.DecodeIndex(value); err == nil {
			s += fmt.Sprintf(", %d bytes at %s+%d", idx.Size, filename.Base(filename.Blob, idx.File), idx.Offset)
		}
	}
	return s
}

// String formats the explanation with one line per step. A ">" marks the decisive step.
func (x *Explanation) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "key %q at sequence number %d: %s\n", x.Key, x.Seq, x.Answer)
	for _, s := range x.Steps {
		mark := " "
		if s.Decisive {
			mark = ">"
		}
		fmt.Fprintf(&b, "%s %-24s", mark, s.Source)
		if s.Filter != "" {
			fmt.Fprintf(&b, " filter %-5s", s.Filter)
		}
		switch {
		case s.Entry != "":
			fmt.Fprintf(&b, " %s", s.Entry)
		default:
			b.WriteString(" -")
		}
		if s.RangeTombstoneSeq != 0 {
			fmt.Fprintf(&b, ", range tombstone #%d", s.RangeTombstoneSeq)
		}
		b.WriteByte('\n')
	}
	return b.String()
}
