package damage

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// unindexedKeys each hold the Keys for which core.SpaceVersion may not match the records, as JSON.
// They lie at both ends of that space. One damaged block therefore leaves a copy, but a store that
// loses the whole column family has no index.
var unindexedKeys = [][]byte{{byte(core.SpaceVersion)}, {byte(core.SpaceVersion) + 1}}

// UnindexedOps returns the operations that store k as the set of unindexed keys.
func UnindexedOps(k Keys) []core.Op {
	b, _ := json.Marshal(k) // cannot fail
	return []core.Op{{Key: unindexedKeys[0], Value: b}, {Key: unindexedKeys[1], Value: b}}
}

// ReadUnindexed returns the keys for which the index of versions must not be used. Those are all
// keys if the store has no index, or if every copy of the list is unreadable or lies in salvaged.
func ReadUnindexed(s core.Store, salvaged ...KeyRange) (_ Keys, hasIndex bool, _ error) {
	for _, key := range unindexedKeys {
		var k Keys
		mayBeOld := slices.ContainsFunc(salvaged, func(r KeyRange) bool { return r.contains(key) })
		switch b, err := s.Get(key); {
		case errors.Is(err, core.ErrNotFound):
		case err != nil && !errors.Is(err, core.ErrDamaged):
			return nil, false, fmt.Errorf("read the state of the index of versions: %w", err)
		case err != nil || mayBeOld || json.Unmarshal(b, &k) != nil:
			hasIndex = true
		default:
			return k, true, nil
		}
	}
	return AllKeys(), hasIndex, nil
}

// unindex returns the operations that make the keys of damaged versions unindexed. Those keys are
// not lost, because the replica computes the versions from its own records.
func (g *Guard) unindex(ranges []KeyRange) ([]core.Op, error) {
	if mutants.Enabled(mutants.TrustSalvagedVersions) {
		return nil, nil
	}
	k, hasIndex, err := ReadUnindexed(g.store, ranges...)
	if err != nil || !hasIndex {
		return nil, err
	}
	return UnindexedOps(k.With(keysIn(core.SpaceVersion, ranges)...)), nil
}
