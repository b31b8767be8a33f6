package repair

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// meteredStore counts the entries that are read, by space.
type meteredStore struct {
	salvagedStore
	reads map[core.Space]int
}

func (s *meteredStore) Get(key []byte) ([]byte, error) {
	s.reads[core.Space(key[0])]++
	return s.Mem.Get(key)
}

func (s *meteredStore) Scan(lower, upper []byte, visit func(key, value []byte) error) error {
	return s.Mem.Scan(lower, upper, func(key, value []byte) error {
		s.reads[core.Space(key[0])]++
		return visit(key, value)
	})
}

// TestHealingCost counts the entries that all nodes read, from a quarantine until every index is
// complete again.
func TestHealingCost(t *testing.T) {
	const numKeys = 2000
	unpaced := func(int) error { return nil }
	for _, ns := range []core.Namespace{{Name: "hashed"}, {Name: "partition", Ordered: true}} {
		var entries []core.PageEntry
		for i := range numKeys {
			record := core.Record{{Dot: vclock.Dot{Counter: 1}, Value: distrib.Value{Data: []byte("v"), Expires: 1 << 50}}}
			entries = append(entries, core.PageEntry{Key: ns.Stored(fmt.Append(nil, "p/", i)), Record: record})
		}
		slices.SortFunc(entries, func(a, b core.PageEntry) int { return core.CompareKeys(a.Key, b.Key) })
		at := func(space core.Space, i int) []byte {
			return core.HeadKey([]byte{byte(space)}, ring.TokenOf(entries[i].Key).Hi, entries[i].Key)
		}
		index := func(n *node) {
			require.NoError(t, n.Data.IndexVersions(nil, func(float64, int) error { return nil }))
			require.NoError(t, errors.Join(n.Data.Digests.Update(unpaced), n.Data.Deadlines.Build(unpaced)))
		}
		c := newCluster(t, 3)
		reads := map[core.Space]int{}
		var store *meteredStore
		var n *node
		for id := range uint64(3) {
			store = &meteredStore{salvagedStore{Mem: storetest.NewMem()}, reads}
			n = c.startOn(id+1, store)
			_, err := n.Data.Copier.MergePage(entries)
			require.NoError(t, err)
			index(n)
		}
		for _, d := range []struct {
			name          string
			lower, upper  []byte
			scansVersions bool
		}{
			{"records", at(core.SpaceData, 1000), at(core.SpaceData, 1004), ns.Ordered}, // a partition has one digest
			{"versions", at(core.SpaceVersion, 1000), at(core.SpaceVersion, 1020), false},
			{"first versions", []byte{byte(core.SpaceVersion)}, at(core.SpaceVersion, 20), false},
			{"last versions", at(core.SpaceVersion, numKeys-20), nil, false},
			{"registers", at(core.SpaceRegister, 1000), at(core.SpaceRegister, 1020), false},
			{"all registers", core.RegisterPrefix(), []byte{byte(core.SpaceHint)}, true},
			{"hints", core.HintPrefix(1), core.HintPrefix(2), false},
			{"digests", []byte{byte(core.SpaceDigest)}, []byte{byte(core.SpaceDeadline)}, false},
			{"deadlines", []byte{byte(core.SpaceDeadline), 1}, []byte{byte(core.SpaceMetaCopy)}, true},
		} {
			name := ns.Name + ", " + d.name
			require.NoError(t, store.DeleteRange(d.lower, d.upper, core.SyncNow))
			store.ranges = []damage.KeyRange{{Lower: d.lower, Upper: d.upper}}
			clear(reads)
			require.NoError(t, errors.Join(n.quarantine(t.Context()), n.countHints(), n.giveUpHintsAndMarkers()))
			_, err := n.Data.Read(entries[999].Key)
			require.NoError(t, err, name)
			require.Equal(t, n.StorageHealth().Damaged, n.Data.Deadlines.Build(unpaced) != nil, "%s: reaping must wait for lost keys", name)
			for _, space := range []core.Space{core.SpaceRegister, core.SpaceData} {
				require.NoError(t, n.healSpace(t.Context(), rangeHealer{Repairer: n.Repairer, space: space, fenced: []uint64{1, 2}}))
			}
			index(n)
			require.Less(t, reads[core.SpaceData], numKeys/20, name)
			if d.scansVersions {
				reads[core.SpaceVersion] -= numKeys
			}
			require.InDelta(t, 0, reads[core.SpaceVersion], numKeys/20, name)
			for _, content := range []core.Content{core.ListRecords, core.ListVersions} {
				page, err := n.Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: math.MaxInt, Content: content})
				require.NoError(t, err)
				require.Equal(t, numKeys, len(page.Entries), name)
			}
		}
	}
}
