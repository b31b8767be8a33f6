package repair

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// fill stores the same hashed and ordered keys on each node. They have small and large values, and
// inline, separate or no registers.
func fill(t *testing.T, nodes ...*node) (keys [][]byte) {
	for i := range 60 {
		ns := core.Namespace{Name: "hashed"}
		if i%2 == 0 {
			ns = core.Namespace{Name: "partition", Ordered: true}
		}
		key := ns.Stored(fmt.Append(nil, "p/", i))
		keys = append(keys, key)
		s := registerAt(1)
		s.Value.Record[0].Value.Data = make([]byte, 1+i%5/4*core.MaxInlineBytes)
		for _, n := range nodes {
			if i%3 > 0 {
				n.learn(t, key, s)
			}
			if i%3 < 2 {
				n.overwrite(t, key, 2, s.Value.Record[0].Value.Data)
			}
		}
	}
	return keys
}

// overwrite replaces the versions of key with the given one, as an eventual write does.
func (n *node) overwrite(t *testing.T, key []byte, counter uint64, value []byte) {
	dot := vclock.Dot{Node: 1, Counter: counter}
	var past vclock.Clock
	for earlier := dot; earlier.Counter > 1; past = past.With(earlier) {
		earlier.Counter--
	}
	_, err := n.Data.Merge(key, core.Record{{Dot: dot, Past: past, Value: distrib.Value{Data: value}}}, core.SyncLater)
	require.NoError(t, err)
}

// garble makes count random entries of the node's records, registers and versions undecodable.
func (n *node) garble(t *testing.T, rng *rand.Rand, count int) {
	var entries []core.Op
	store := n.opts.Store.Unguarded()
	require.NoError(t, store.Scan(nil, nil, func(key, value []byte) error {
		if s := core.Space(key[0]); len(key) > 1 && (s == core.SpaceData || s == core.SpaceRegister || s == core.SpaceVersion) {
			entries = append(entries, core.Op{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		}
		return nil
	}))
	for range count {
		op := entries[rng.IntN(len(entries))]
		_, _, isHead, _ := core.ParseKey(op.Key[:1], op.Key)
		head, err := core.DecodeHead(op.Value)
		switch how := rng.IntN(5); {
		case how == 0 && !isHead:
			op.Delete = true
		case how == 0 && err == nil && head.Register != nil:
			op.Value = bytes.Clone(op.Value)
			op.Value[bytes.Index(op.Value, head.Register)] = 0xff
		case how == 1: // an additional entry
			op.Key = bytes.Clone(op.Key[:2+rng.IntN(10)])
		case how == 2: // a copy whose key does not have its token
			op.Key = bytes.Clone(op.Key)
			op.Key[1+rng.IntN(8)] ^= 1 << rng.IntN(8)
		default:
			op.Value = []byte{0xff, 0xff, 0xff}
		}
		require.NoError(t, store.Apply([]core.Op{op}, core.SyncLater))
	}
}

// contents returns every listing of the node's keys.
func (n *node) contents() (pages []core.Page, err error) {
	for _, content := range []core.Content{core.ListRecords, core.ListCopy, core.ListVersions, core.ListRegisters, core.ListBallots} {
		page, failure := n.Data.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: math.MaxInt, Content: content})
		for i := range page.Entries {
			s, _ := register.DecodeState(page.Entries[i].Register) // zero for an entry without one
			if content == core.ListCopy {
				page.Entries[i].Register = nil // a healed register is separate
			} else if !s.Promised.Zero() {
				s.Copied = false
				page.Entries[i].Register = register.AppendState(nil, &s)
			}
		}
		pages = append(pages, page)
		err = errors.Join(err, failure)
	}
	return pages, err
}

// readAndHeal lists the node's keys and heals the damage that it finds, until none is left.
func (n *node) readAndHeal(t *testing.T, acceptLoss bool) []core.Page {
	for round := 0; ; round++ {
		pages, err := n.contents()
		if err == nil {
			require.False(t, n.StorageHealth().Damaged)
			return pages
		}
		require.ErrorIs(t, err, damage.ErrUndecodable)
		require.Less(t, round, 4, "the number of rounds must not grow with the number of entries")
		_ = n.heal(t.Context(), acceptLoss) // healing may find more damage
		require.NoError(t, n.heal(t.Context(), acceptLoss))
		_ = n.indexVersions(t.Context()) // and so may this
	}
}

func TestUndecodableEntriesHeal(t *testing.T) {
	for seed := range uint64(testenv.Size(20, 100)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			c := newCluster(t, 3)
			n := c.start(1)
			fill(t, n, c.start(2), c.start(3))
			want, err := n.contents()
			require.NoError(t, err)
			n.garble(t, rng, 1<<rng.IntN(6))
			require.Equal(t, want, n.readAndHeal(t, false))
		})
	}
}

// With the same damage on all replicas, the operator can still release the keys.
func TestLossOfUndecodableEntries(t *testing.T) {
	for seed := range uint64(testenv.Size(20, 100)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			c := newCluster(t, 3)
			nodes := []*node{c.start(1), c.start(2), c.start(3)}
			keys := fill(t, nodes...)
			const garbled = 8
			for _, n := range nodes {
				n.garble(t, rand.New(rand.NewPCG(seed, 0)), garbled)
			}
			for _, n := range nodes {
				require.GreaterOrEqual(t, len(n.readAndHeal(t, true)[0].Entries), len(keys)-garbled)
			}
		})
	}
}

// A get consults a register only if the key's head says that it has one. Healing must therefore not
// restore one of the two while it cannot decode the other.
func TestHealingBesideUndecodableEntries(t *testing.T) {
	for seed := range uint64(testenv.Size(20, 100)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			c := newCluster(t, 3)
			n, peer := c.start(1), c.start(2)
			owners := []*node{n, peer, c.start(3)}
			lost, acceptors := damage.Lost{Records: damage.AllKeys()}, owners
			if rng.IntN(2) == 0 { // n also misses the accepts
				lost, acceptors = damage.Lost{Registers: damage.AllKeys()}, owners[1:]
			}
			var keys [][]byte
			for i := range 20 {
				ns := core.Namespace{Name: "name", Ordered: i%2 == 0}
				key := ns.Stored(fmt.Append(nil, "p/", i))
				keys = append(keys, key)
				for _, o := range owners {
					o.overwrite(t, key, 1, []byte("v"))
				}
				for _, a := range acceptors {
					require.NoError(t, a.Data.Copier.AdoptPage([]core.PageEntry{{Key: key, Register: register.AppendState(nil, registerAt(2))}}))
				}
			}
			require.NoError(t, n.indexVersions(t.Context()))
			n.garble(t, rng, 1<<rng.IntN(4))
			require.NoError(t, n.opts.Store.SetLost(lost))
			acceptLoss := rng.IntN(2) == 0
			for round := 0; n.heal(t.Context(), acceptLoss) != nil; round++ {
				require.Less(t, round, 4)
			}

			for _, key := range keys {
				get := &core.ReadRequest{Key: key, OmitValues: true, Acceptor: core.AcceptorRequired}
				want, err := peer.Data.Answer(get)
				require.NoError(t, err)
				if got, err := n.Data.Answer(get); !errors.Is(err, damage.ErrUndecodable) { // some entries are still unhealed
					require.NoError(t, err)
					require.Equal(t, want, got, "%q", key)
				}
			}
		})
	}
}

// garbleRecord makes the head of key undecodable.
func (n *node) garbleRecord(t *testing.T, key []byte) {
	op := core.Op{Key: core.HeadKey(core.DataPrefix(), ring.TokenOf(key).Hi, key), Value: []byte{0xff}}
	require.NoError(t, n.opts.Store.Unguarded().Apply([]core.Op{op}, core.SyncLater))
}

// n1 has lost its disk, so n3 cannot heal its record. Neither the rebuild nor the repair of other
// keys waits for that.
func TestUndecodableRecordDelaysOnlyItsKey(t *testing.T) {
	c := newCluster(t, 3)
	n1, n2, n3 := c.startAfterLoss(1), c.start(2), c.start(3)
	keys := fill(t, n2, n3)
	bad := keys[1]
	n3.garbleRecord(t, bad)
	n1.opts.Self.Incarnation = 2
	require.NoError(t, n1.MarkOwnedDirty())
	for attempt := 0; !n1.state().Complete(); attempt++ {
		require.Less(t, attempt, 10, "the rebuild does not end")
		_, _ = n3.Data.Read(bad)
		require.ErrorIs(t, n3.heal(t.Context(), false), errTooFewReplicas)
		if !n1.state().HasRecords() {
			n1.tryRebuild(t.Context(), recovery.RebuildFromAll)
		}
		_ = n1.tryRestoreRegisters(t.Context())
	}

	token := ring.TokenOf(bad).Hi
	var neighbors [][]byte
	for i := 0; len(neighbors) < 10; i++ {
		if key := fmt.Append(nil, i); ring.TokenOf(key).Hi-token+1<<52 < 1<<53 {
			n2.overwrite(t, key, 1, []byte("missed"))
			neighbors = append(neighbors, key)
		}
	}
	require.NoError(t, n2.MarkOwnedDirty())
	n2.repairAllDirty(t.Context())
	for _, key := range append(neighbors, keys[2:]...) {
		record, err := n1.Data.Read(key)
		require.NoError(t, err)
		require.Len(t, record, 1)
	}

	_, err := n1.Data.Read(bad)
	require.ErrorIs(t, err, damage.ErrLost, "n1 and n3 may have had a later write")
	require.NoError(t, errors.Join(n1.heal(t.Context(), true), n3.heal(t.Context(), false)))
	record, err := n3.Data.Read(bad)
	require.NoError(t, err)
	require.Len(t, record, 1)
}

// n1 has crashed with unsynced writes, and n3 is down. A damaged record can then heal on neither n1
// nor n2, but n1 must still serve the other keys again.
func TestRebuildAfterCrashEndsDespiteUndecodableRecord(t *testing.T) {
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			c := newCluster(t, 3, 3)
			n1, n2 := c.start(1), c.start(2)
			keys := fill(t, n1, n2)
			var missed [][]byte
			for i := range 200 {
				missed = append(missed, fmt.Append(nil, i))
				n2.overwrite(t, missed[i], 1, []byte("missed"))
			}
			for range 1 + rng.IntN(3) {
				n := c.nodes[1+rng.Uint64N(2)]
				bad := keys[rng.IntN(len(keys))]
				n.garbleRecord(t, bad)
				_, _ = n.Data.Read(bad)
				require.ErrorIs(t, n.heal(t.Context(), false), errTooFewReplicas)
			}
			require.NoError(t, errors.Join(n1.Recovery.SetRebuild(recovery.RebuildFromLive), n1.MarkOwnedDirty()))
			n1.opts.Self.Incarnation = 2
			n1.tryRebuild(t.Context(), recovery.RebuildFromLive)
			require.True(t, n1.state().Complete())
			for _, key := range missed {
				record, err := n1.Data.Read(key)
				require.NoError(t, err)
				require.Len(t, record, 1)
			}
		})
	}
}
