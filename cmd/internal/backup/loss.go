package backup

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

// Loss describes the keys that a restore of a damaged backup has left out.
type Loss struct {
	Keys   int64       `json:"keys"`
	Ranges []LostRange `json:"ranges"` // sorted by First; they may overlap
}

// LostRange is the part of the ring that a damaged chunk may have covered. A key in it is either
// absent after the restore, or has the right value.
type LostRange struct {
	// First and Last are inclusive bounds on the upper 64 bits of the tokens, in hex.
	First  string `json:"first"`
	Last   string `json:"last"`
	Object string `json:"object"`
}

// measureLoss reads the shards of m that have damaged chunks. It lowers their number of keys to
// those that can be restored, and returns the difference.
func measureLoss(ctx context.Context, store Store, m *manifest, damaged map[chunk]bool) (*Loss, error) {
	loss := &Loss{}
	for i := range m.Shards {
		s := &m.Shards[i]
		if !s.hasAny(damaged) {
			continue
		}
		intact := int64(0)
		r, err := readShard(ctx, store, m.order(), s.Layers, damaged)
		for ; err == nil && r.at.valid(); err = r.advance(ctx) {
			intact++
		}
		if err != nil {
			return nil, err
		}
		loss.Keys += s.Keys - intact
		s.Keys = intact
		first := uint64(i) * shardTokens
		for _, l := range r.layers {
			for _, g := range l.gaps {
				loss.Ranges = append(loss.Ranges, LostRange{tokenOr(g.after, first), tokenOr(g.before, first+(shardTokens-1)), g.chunk.name()})
			}
		}
	}
	slices.SortStableFunc(loss.Ranges, func(a, b LostRange) int { return strings.Compare(a.First, b.First) })
	return loss, nil
}

func (s shard) hasAny(chunks map[chunk]bool) bool {
	return slices.ContainsFunc(slices.Concat(s.Layers...), func(c chunk) bool { return chunks[c] })
}

// tokenOr formats the upper 64 bits of the token of e, or otherwise if e is not valid.
func tokenOr(e entry, otherwise uint64) string {
	if e.valid() {
		otherwise = binary.BigEndian.Uint64(e.token[:])
	}
	return fmt.Sprintf("%016x", otherwise)
}
