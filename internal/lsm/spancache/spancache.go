// Package spancache remembers key ranges in which a scan found no live key, so that later scans can
// seek past them. Without it, a scan for the head of a queue would step over the tombstone of every
// item removed since the last compaction.
//
// A scan calls Find and Add, and a writer calls Invalidate. A Cache is safe for concurrent use.
package spancache

import (
	"bytes"
	"slices"
	"sort"
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Cache holds the spans of a column family, or of a private memtable of a transaction. The latter
// apply only to that transaction and have its private sequence numbers. The zero value is empty.
type Cache struct {
	spans atomic.Pointer[spanList]

	mu        sync.Mutex // serializes changes of spans
	evictions uint32
}

// A cache evicts spans if they take more than maxSpanBytes, but keeps at least minSpans.
const (
	maxSpanBytes = 256 << 10
	minSpans     = 8
	spanOverhead = 128
)

// spanList is an immutable list of spans, sorted by their lower bounds. They may overlap.
type spanList struct {
	spans    []*Span
	maxUpper [][]byte // maxUpper[i] is the highest upper bound in spans[:i+1]
}

// find returns a span that contains key and that accept returns true for, or nil. l may be nil.
func (l *spanList) find(key []byte, accept func(*Span) bool) *Span {
	if l == nil {
		return nil
	}
	order := l.spans[0].Order
	end := sort.Search(len(l.spans), func(i int) bool { return order.Compare(l.spans[i].Lower, key) > 0 })
	for i := end - 1; i >= 0 && order.Compare(key, l.maxUpper[i]) < 0; i-- {
		if s := l.spans[i]; order.Compare(key, s.Upper) < 0 && accept(s) {
			return s
		}
	}
	return nil
}

// List returns a copy of the cached spans.
func (c *Cache) List() []*Span {
	if l := c.spans.Load(); l != nil {
		return slices.Clone(l.spans)
	}
	return nil
}

// store replaces the cached spans with sorted ones. The caller must hold c.mu.
func (c *Cache) store(spans []*Span) {
	if len(spans) == 0 {
		c.spans.Store(nil)
		return
	}
	l := &spanList{spans: spans, maxUpper: make([][]byte, len(spans))}
	highest := spans[0].Upper
	for i, s := range spans {
		if s.Order.Compare(s.Upper, highest) > 0 {
			highest = s.Upper
		}
		l.maxUpper[i] = highest
	}
	c.spans.Store(l)
}

// Span records that no key in [Lower, Upper) is live for a reader whose sequence number is Seq and
// whose time is at least Now.
type Span struct {
	Order        *ikey.Order
	Lower, Upper []byte
	Epoch        uint64 // the span applies only to read states of this epoch
	Seq          uint64
	Now          int64
	// Validated is set once the cache has ruled out puts between Seq and the insertion of the
	// span into the cache. The span then applies to later sequence numbers too, because a put into
	// the span removes its key from the span before the put becomes visible.
	Validated atomic.Bool
}

func (s *Span) bytes() int { return spanOverhead + len(s.Lower) + len(s.Upper) }

// Contains reports whether key lies in s.
func (s *Span) Contains(key []byte) bool {
	return s.Order.Compare(s.Lower, key) <= 0 && s.Order.Compare(key, s.Upper) < 0
}

// Find returns a span that contains key and applies to a reader at readSeq and now, or nil if there
// is none.
func (c *Cache) Find(key []byte, epoch, readSeq uint64, now int64) *Span {
	return c.spans.Load().find(key, func(s *Span) bool {
		return s.Epoch == epoch && (s.Seq == readSeq || (s.Seq < readSeq && s.Validated.Load())) && s.Now <= now
	})
}

// Invalidate removes key from every span. The caller has added a value for key to a memtable but
// has not yet made it visible.
func (c *Cache) Invalidate(key []byte) {
	if c.spans.Load().find(key, func(*Span) bool { return true }) == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	var spans []*Span
	for _, s := range c.List() {
		if s.Contains(key) {
			s = s.without(key)
		}
		if s != nil {
			spans = append(spans, s)
		}
	}
	slices.SortStableFunc(spans, func(a, b *Span) int { return a.Order.Compare(a.Lower, b.Lower) })
	c.store(spans)
}

// without returns the part of s before key, or the part after it if s starts at key. A queue that
// puts its first item or a recent one back thus keeps most of its span, and puts cannot multiply
// the spans. without returns nil if no part is known to be empty.
func (s *Span) without(key []byte) *Span {
	part := &Span{Order: s.Order, Lower: s.Lower, Upper: bytes.Clone(key), Epoch: s.Epoch, Seq: s.Seq, Now: s.Now}
	if s.Order.Equal(key, s.Lower) {
		part.Lower, part.Upper = s.Order.Successor(key), s.Upper
	}
	if !s.Validated.Load() || part.Lower == nil || !part.Contains(part.Lower) {
		return nil
	}
	part.Validated.Store(true)
	return part
}

// Clear removes all spans.
func (c *Cache) Clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.store(nil)
}

// Insert adds s to the cache. If skipped is not nil, s contains skipped and replaces it. Insert
// returns false if skipped has left the cache, because s is then no longer known to be empty.
func (c *Cache) Insert(s, skipped *Span) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	spans := c.List()
	if skipped != nil && !slices.Contains(spans, skipped) {
		return false
	}
	spans = slices.DeleteFunc(spans, func(old *Span) bool { return old == skipped })
	size := s.bytes()
	for _, old := range spans {
		size += old.bytes()
	}
	for size > maxSpanBytes && len(spans) >= minSpans {
		// Scattered victims keep some spans cached even if scans cycle through too many.
		c.evictions++
		i := int(c.evictions * 0x9e3779b1 % uint32(len(spans)))
		size -= spans[i].bytes()
		spans = slices.Delete(spans, i, i+1)
	}
	at := sort.Search(len(spans), func(i int) bool { return s.Order.Compare(spans[i].Lower, s.Lower) > 0 })
	c.store(slices.Insert(spans, at, s))
	return true
}

// Add inserts s, and validates it unless hasPutSince finds that a put has gone into it since s.Seq.
// skipped is the cached span that the scan jumped over while it found s, or nil. limit bounds the
// number of entries that the validation reads in each memtable.
func (c *Cache) Add(s, skipped *Span, limit int, hasPutSince func(lower, upper []byte, seq uint64, limit int) bool) {
	if !c.Insert(s, skipped) {
		return
	}
	// From here on, writers see s and invalidate it themselves. Any earlier put after s.Seq is
	// already in a memtable or a table, where hasPutSince finds it.
	if skipped == nil || !skipped.Validated.Load() {
		s.Validated.Store(!hasPutSince(s.Lower, s.Upper, s.Seq, limit))
	} else {
		s.Validated.Store(!hasPutSince(s.Lower, skipped.Lower, s.Seq, limit) && !hasPutSince(skipped.Upper, s.Upper, s.Seq, limit))
	}
}
