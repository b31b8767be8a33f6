package ring

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// A steady view has the same placement as its ring.
func TestSteadyView(t *testing.T) {
	r := newRing(t, Options{Epoch: 4}, cluster(5))
	v := Steady(r)
	require.Equal(t, uint64(4), v.Epoch())
	require.True(t, v.Steady())
	require.Same(t, r, v.ReadRing())
	for i := range 50 {
		token := TokenOf(key(i))
		var owners, fallbacks []uint64
		for _, s := range v.Replicas(token) {
			require.Equal(t, Outgoing, s.Configs)
			owners = append(owners, s.Node)
		}
		require.Equal(t, r.IDs(token), owners)
		for n := range r.Fallbacks(token) {
			fallbacks = append(fallbacks, r.Node(n).ID)
		}
		require.Equal(t, fallbacks, slices.Collect(v.Fallbacks(token)))
	}
}

// In a joint view, each configuration has exactly the owners of its ring, and the owners that serve
// reads come first. Fallbacks are neither owners nor leaving nodes.
func TestJointView(t *testing.T) {
	all := cluster(8)
	rapid.Check(t, func(rt *rapid.T) {
		pick := func(label string) (list []Node) {
			for len(list) == 0 {
				for _, n := range all {
					if rapid.Bool().Draw(rt, label) {
						list = append(list, n)
					}
				}
			}
			return list
		}
		old, next := newRing(t, Options{}, pick("old")), newRing(t, Options{}, pick("next"))
		readNext := rapid.Bool().Draw(rt, "read next")
		v := Joint(9, old, next, readNext)
		require.Equal(t, readNext, v.ReadRing() == next)
		first := Token{}
		for _, s := range v.Segments() {
			both := slices.Concat(old.IDs(s.Last), next.IDs(s.Last))
			slices.Sort(both)
			if s.First != first || !slices.Equal(slices.Compact(both), s.Nodes) {
				rt.Fatalf("segment %v must start at %v and list the owners in both rings", s, first)
			}
			first = s.Last.Next()
		}
		require.Equal(t, Token{}, first, "the segments must reach the end of the ring")
		for i := range 20 {
			token := TokenOf(key(i))
			replicas := v.Replicas(token)
			of := func(e ConfigSet) (ids []uint64) {
				for _, s := range replicas {
					if s.Configs&e != 0 {
						ids = append(ids, s.Node)
					}
				}
				return ids
			}
			require.ElementsMatch(t, old.IDs(token), of(Outgoing))
			require.ElementsMatch(t, next.IDs(token), of(Incoming))
			reads := v.ReadRing().IDs(token)
			for k, id := range reads {
				require.Equal(t, id, replicas[k].Node)
			}
			for id := range v.Fallbacks(token) {
				require.True(t, old.ids[id] && next.ids[id], "fallback %d must be in both rings", id)
				require.NotContains(t, of(BothConfigs), id)
			}
		}
	})
}
