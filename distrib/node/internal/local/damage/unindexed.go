package damage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// unindexedKey holds the tokens for which core.SpaceVersion may not match the records, as pairs of
// big-endian bounds. It lies in that space, so a store that loses the whole space has no index.
var unindexedKey = []byte{byte(core.SpaceVersion)}

const spanBytes = 2 * 8

// UnindexedOp returns the operation that stores t as the set of unindexed tokens.
func UnindexedOp(t Tokens) core.Op {
	b := make([]byte, 0, len(t)*spanBytes)
	for _, s := range t {
		b = binary.BigEndian.AppendUint64(b, s.First)
		b = binary.BigEndian.AppendUint64(b, s.Last)
	}
	return core.Op{Key: unindexedKey, Value: b}
}

// ReadUnindexed returns the tokens for which the index of versions must not be used. Those are all
// tokens if the store has no index, or if the stored list is unreadable.
func ReadUnindexed(s core.Store) (t Tokens, hasIndex bool, err error) {
	b, err := s.Get(unindexedKey)
	switch {
	case errors.Is(err, core.ErrNotFound):
		return Tokens{{Last: math.MaxUint64}}, false, nil
	case errors.Is(err, core.ErrDamaged), len(b)%spanBytes != 0:
		return Tokens{{Last: math.MaxUint64}}, true, nil
	case err != nil:
		return nil, false, fmt.Errorf("read the state of the index of versions: %w", err)
	}
	for ; len(b) > 0; b = b[spanBytes:] {
		t = append(t, ring.Span{First: binary.BigEndian.Uint64(b), Last: binary.BigEndian.Uint64(b[8:])})
	}
	return t, true, nil
}

// unindex returns the operations that make lost tokens and those of damaged versions unindexed.
// Damaged versions are not lost, because the replica computes them from its own records.
func (g *Guard) unindex(lost Tokens, ranges []KeyRange) ([]core.Op, error) {
	t, hasIndex, err := ReadUnindexed(g.store)
	if err != nil || !hasIndex {
		return nil, err
	}
	for _, r := range ranges {
		switch r, ok := r.within(core.SpaceVersion); {
		case !ok || mutants.Enabled(mutants.TrustSalvagedVersions):
		case bytes.Equal(r.Lower, unindexedKey): // the list itself may be an old one
			t = append(t, ring.Span{Last: math.MaxUint64})
		default:
			t = append(t, ring.Span{First: tokenOf(core.SpaceVersion, r.Lower), Last: tokenOf(core.SpaceVersion, r.Upper)})
		}
	}
	if mutants.Enabled(mutants.KeepVersionsOfLostRecords) {
		lost = nil
	}
	return []core.Op{UnindexedOp(t.With(lost...))}, nil
}
