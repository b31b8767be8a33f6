package compaction

import (
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// backfill is an input in memory that is older than all tables.
type backfill struct {
	entries []iterator.Entry
	keys    keyRange
	bytes   int64
}

// Backfill returns a plan that merges entries into the last level. There must be at least one
// entry. Their keys must ascend, and their sequence numbers must be 0. No table may have one of
// those keys with that sequence number.
func Backfill(v *manifest.Version, entries []iterator.Entry) *Plan {
	b := &backfill{entries: entries, keys: keyRange{order: v.Order, lo: entries[0].Key.User, hi: entries[len(entries)-1].Key.User}}
	for _, e := range entries {
		b.bytes += int64(e.Key.Len() + len(e.Value))
	}
	return &Plan{Inputs: []Input{{bottom, overlappingIn(v, bottom, b.keys)}}, Output: bottom, Reason: reasonBackfill, backfill: b}
}

// keysOf returns the key range of one of the plan's inputs, including any backfill.
func (p *Plan) keysOf(in Input) keyRange {
	switch {
	case p.backfill == nil:
		return rangeOfAll(in.Tables)
	case len(in.Tables) == 0:
		return p.backfill.keys
	}
	return p.backfill.keys.union(rangeOfAll(in.Tables))
}

// firstPieceDivisor divides a backfill's size to give that of the first table after its keys.
const firstPieceDivisor = 16

// minLeadingBytes keeps the few keys between two consecutive backfills from becoming a table.
const minLeadingBytes = 16 << 10

// backfillSplitter keeps a series of backfills from rewriting the same data again and again. The
// key range of the backfill gets its own tables. The next backfill probably continues after it, so
// the remainder of an overlapped table goes into pieces that start small and grow by an eighth.
type backfillSplitter struct {
	keys       keyRange
	pieceBytes int64
	maxBytes   int64
	side       int // of the previous key: -1 before keys, 0 within them, and 1 after them
}

func (b *backfill) newSplitter(o Options) *backfillSplitter {
	// Twice the target size avoids a tiny last table if the backfill has about that size.
	return &backfillSplitter{keys: b.keys, pieceBytes: max(o.SmallFileBytes, b.bytes/firstPieceDivisor), maxBytes: 2 * o.fileBytes(bottom)}
}

// endsBefore reports whether an output of the given size should end before the key user.
func (s *backfillSplitter) endsBefore(user []byte, outputBytes int64) bool {
	previous := s.side
	s.side = min(0, max(-1, s.keys.order.Compare(user, s.keys.lo)))
	if s.keys.endsBefore(user) {
		s.side = 1
	}
	switch {
	case outputBytes == 0:
		return false
	case s.side != previous:
		return s.side > 0 || outputBytes >= minLeadingBytes
	case s.side > 0 && outputBytes >= s.pieceBytes:
		s.pieceBytes += s.pieceBytes / 8
		return true
	}
	return outputBytes >= s.maxBytes
}
