package compaction

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/internal/corrupt"
	"github.com/cambiumdb/cambium/internal/entity"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/rangedel"
)

// Dropped counts the point entries that a merge did not write, by reason. Every compaction uses it
// to check that entries in = entries out + entries dropped.
type Dropped struct {
	Shadowed     uint64 // hidden from every reader by a newer version of the key
	Tombstone    uint64 // a point tombstone with no older data below it
	RangeDeleted uint64 // hidden from every reader by a range tombstone
	Expired      uint64 // an expired value with no older data below it
}

// Total returns the sum over all reasons.
func (d Dropped) Total() uint64 {
	return d.Shadowed + d.Tombstone + d.RangeDeleted + d.Expired
}

func (d Dropped) plus(o Dropped) Dropped {
	return Dropped{
		Shadowed: d.Shadowed + o.Shadowed, Tombstone: d.Tombstone + o.Tombstone, RangeDeleted: d.RangeDeleted + o.RangeDeleted,
		Expired: d.Expired + o.Expired,
	}
}

// compactionIter decides which versions of each user key a merge keeps. The merge calls startKey
// for each user key in ascending order, and then next for each version of that key, newest first.
// compactionIter performs no I/O and copies no values.
//
// Snapshots divide the sequence numbers into stripes. A reader sees either all entries of a stripe
// or none, so only the newest version of a key in each stripe is readable. The rules are:
//
//   - A version is dropped if the same stripe has a newer version of the key (Shadowed).
//   - A version is dropped if the same stripe has a newer range tombstone that covers it
//     (RangeDeleted).
//   - An expired value becomes a tombstone with the same sequence number. This applies in every
//     stripe, because a snapshot does not extend a TTL.
//   - A tombstone in the oldest stripe is dropped if no older version of the key can exist outside
//     the merge, because it has nothing left to hide.
//   - Below L0, a value in the oldest stripe gets sequence number 0 if no older version can exist
//     outside the merge and no range tombstone covers the key. Every reader still sees it, newer
//     versions still sort before it, and zeros compress better.
type compactionIter struct {
	snapshots  []uint64               // in ascending order
	nowMillis  uint64                 // current time, for TTL expiry
	tombstones rangedel.List          // range tombstones of all inputs
	bottommost func(user []byte) bool // reports that no older version exists outside the merge
	level      int                    // output level

	dropped Dropped

	span     int      // index of the first span in tombstones that ends after the current key
	covering []uint64 // sequence numbers of that span, newest first, if it covers the key
	stripe   int      // stripe of the key's previous version, or -1 before the first
	expiry   int64    // expiry time of the entry that next last kept; valid if expires is true
	expires  bool
}

// startKey advances to a new user key, which must be greater than the previous one.
func (s *compactionIter) startKey(user []byte) {
	s.stripe = -1
	s.covering = nil
	for s.span < len(s.tombstones) && bytes.Compare(s.tombstones[s.span].End, user) <= 0 {
		s.span++
	}
	if s.span < len(s.tombstones) && bytes.Compare(s.tombstones[s.span].Start, user) <= 0 {
		s.covering = s.tombstones[s.span].Seqs
	}
}

// next processes one version of the current key. If keep is true, the caller must write out and
// outValue. They are normally the arguments, but an expired value becomes a tombstone, and the
// sequence number may be 0. The results alias the arguments.
func (s *compactionIter) next(key ikey.Key, value []byte) (out ikey.Key, outValue []byte, keep bool, err error) {
	seq, kind := key.Seq(), key.Kind()
	switch kind {
	case ikey.KindSet, ikey.KindDelete, ikey.KindBlobIndex, ikey.KindEntity:
	case ikey.KindSingleDelete:
		kind = ikey.KindDelete
	case ikey.KindMerge:
		return out, nil, false, corrupt.Unsupportedf("key %q at sequence %d is a merge operand: merge operators are not supported", key.User, seq)
	default:
		return out, nil, false, corrupt.Unsupportedf("key %q at sequence %d has unsupported kind %s", key.User, seq, key.Kind())
	}

	s.expires = false
	stripe := stripeOf(s.snapshots, seq)
	if stripe == s.stripe {
		s.dropped.Shadowed++
		return out, nil, false, nil
	}
	s.stripe = stripe
	if s.covered(seq, stripe) {
		s.dropped.RangeDeleted++
		return out, nil, false, nil
	}

	reason := &s.dropped.Tombstone
	if kind == ikey.KindEntity {
		e, err := entity.Decode(value)
		if err != nil {
			return out, nil, false, fmt.Errorf("key %q at sequence %d: %w", key.User, seq, err)
		}
		if e.Expired(int64(s.nowMillis)) {
			kind, reason = ikey.KindDelete, &s.dropped.Expired
		} else {
			s.expiry, s.expires = e.ExpiryMillis, e.HasExpiry
		}
	}

	if kind == ikey.KindDelete {
		value = nil
		if stripe == 0 && s.bottommost(key.User) {
			*reason++
			return out, nil, false, nil
		}
	}
	if kind != ikey.KindDelete && s.level > 0 && stripe == 0 && len(s.covering) == 0 && s.bottommost(key.User) {
		seq = 0 // not in L0, whose tables are ordered by sequence number
	}
	return ikey.Key{User: key.User, Trailer: ikey.MakeTrailer(seq, kind)}, value, true, nil
}

// covered reports whether stripe has a range tombstone that covers the current key and is newer
// than seq.
func (s *compactionIter) covered(seq uint64, stripe int) bool {
	for _, t := range s.covering {
		if t <= seq {
			return false
		}
		if stripe == len(s.snapshots) || t <= s.snapshots[stripe] {
			return true
		}
	}
	return false
}

// stripeOf returns the snapshot stripe of seq. It is the index of the oldest snapshot that sees
// seq, or len(snapshots) if no snapshot does. Stripe 0 is visible to every reader.
func stripeOf(snapshots []uint64, seq uint64) int {
	if len(snapshots) == 0 {
		return 0
	}
	i, _ := slices.BinarySearch(snapshots, seq)
	return i
}

// compactRangeDels returns the range tombstones that a merge must keep. In each span, it keeps only
// the newest tombstone of each stripe. It drops the tombstones of the oldest stripe if bottommost
// reports that no older data exists under the span outside the merge. That is safe because the same
// merge drops the input entries that these tombstones cover.
func compactRangeDels(in rangedel.List, snapshots []uint64, bottommost func(start, end []byte) bool) rangedel.List {
	var out rangedel.List
	for _, span := range in {
		seqs := make([]uint64, 0, len(span.Seqs))
		last := -1
		for _, seq := range span.Seqs {
			stripe := stripeOf(snapshots, seq)
			if stripe == last {
				continue
			}
			last = stripe
			if stripe == 0 && bottommost(span.Start, span.End) {
				continue
			}
			seqs = append(seqs, seq)
		}
		if len(seqs) == 0 {
			continue
		}
		if n := len(out); n > 0 && bytes.Equal(out[n-1].End, span.Start) && slices.Equal(out[n-1].Seqs, seqs) {
			out[n-1].End = span.End
			continue
		}
		out = append(out, rangedel.Span{Start: span.Start, End: span.End, Seqs: seqs})
	}
	return out
}
