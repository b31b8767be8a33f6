package replica

import (
	"encoding/binary"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// RangeHashes splits a token range into subranges and returns the key count, size and hash of the
// records in each. Repair compares these between replicas. It uses each known digest that lies
// within one subrange, and scans the remaining tokens.
func (t *DigestTree) RangeHashes(q *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if q.Count < 1 || q.Count > core.MaxRangeHashes || q.First > q.Last {
		return nil, fmt.Errorf("range hashes: invalid request for %d subranges of tokens %d to %d: want 1 to %d subranges of an ascending range",
			q.Count, q.First, q.Last, core.MaxRangeHashes)
	}
	parts, shift := splitOnGrid(q.First, q.Last, q.Count)
	partOf := func(token uint64) *core.RangeHash { return &parts[token>>shift-q.First>>shift] }
	add := func(token uint64, d rangeDigest) {
		p := partOf(token)
		p.Keys, p.Bytes, p.Hash = p.Keys+int(d.keys), p.Bytes+d.bytes, p.Hash+d.hash
	}
	var gaps [][2]uint64 // the first and last tokens of the ranges to scan
	t.each(q.First, q.Last, func(n *digestNode) {
		first, last := max(n.first, q.First), min(n.last(), q.Last)
		switch k := len(gaps); {
		case n.state == leafKnown && n.first >= q.First && n.last() <= partOf(first).Last:
			add(first, n.sum)
		case k > 0 && gaps[k-1][1]+1 == first:
			gaps[k-1][1] = last
		default:
			gaps = append(gaps, [2]uint64{first, last})
		}
	})
	for _, gap := range gaps {
		if err := t.versions.scanVersions(gap[0], gap[1], func(token uint64, key []byte, h core.Head) error {
			add(token, digestOfHead(key, &h))
			return nil
		}); err != nil {
			return nil, err
		}
	}
	return parts, nil
}

// splitOnGrid splits the tokens first to last at the multiples of 2^shift. It chooses the finest
// level of the digest tree's grid that gives at most n subranges. The grid continues below the
// deepest leaves, down to single tokens.
func splitOnGrid(first, last uint64, n int) (parts []core.RangeHash, shift int) {
	for shift = rootShift; shift > 0; {
		finer := max(shift-gridBits, 0)
		if last>>finer-first>>finer >= uint64(n) {
			break
		}
		shift = finer
	}
	for {
		end := min(first|(1<<shift-1), last)
		parts = append(parts, core.RangeHash{First: first, Last: end})
		if end == last {
			return parts, shift
		}
		first = end + 1
	}
}

func appendDots(buf []byte, r core.Record) []byte {
	for _, s := range r {
		buf = binary.AppendUvarint(buf, s.Dot.Node)
		buf = binary.AppendUvarint(buf, s.Dot.ActorEpoch)
		buf = binary.AppendUvarint(buf, s.Dot.Counter)
	}
	return buf
}
