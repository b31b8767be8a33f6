package linear

import (
	"cmp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// storeEventual stores an eventual write of the key "k" on the given nodes. The write overwrites
// the record of the first one.
func storeEventual(t *testing.T, value string, sync core.Sync, nodes ...*node) {
	past, actor := vclock.Context(nodes[0].record("k")), vclock.Actor{Node: 9, ActorEpoch: 1}
	write := core.Record{{Dot: vclock.Dot{Actor: actor, Counter: past.Last(actor) + 1}, Past: past, Value: distrib.Value{Data: []byte(value)}}}
	for _, n := range nodes {
		_, err := n.handler.Data.Merge([]byte("k"), write, sync)
		require.NoError(t, err)
	}
}

// TestGetWritesNothing checks that a get of eventual writes that a majority stores only sends
// queries, and that only linearizable writes advance the version.
func TestGetWritesNothing(t *testing.T) {
	for missing := range 3 {
		s := newCluster(t, 1, 5)
		owners := s.owners("k")
		majority := []*node{owners[(missing+1)%3], owners[(missing+2)%3]}
		read := func(want string, version uint64) {
			t.Helper()
			s.run(time.Second)
			clear(s.kinds)
			s.decisions = 0
			for _, n := range s.nodes {
				r := n.operate("k", register.Operation{})
				require.NoError(t, r.err)
				require.Equal(t, want, texts(r.Record))
				require.Equal(t, version, r.Version)
			}
			s.run(time.Second)
			require.Zero(t, s.kinds[register.Prepare]+s.kinds[register.Accept]+s.decisions)
		}
		storeEventual(t, "a", core.SyncNow, owners...)
		storeEventual(t, "b", core.SyncNow, majority...)
		read("b", 0)
		require.EqualValues(t, 1, owners[0].operate("k", casOp("b", "d")).Version)
		read("d", 1)
		storeEventual(t, "e", core.SyncNow, majority...)
		read("e", 1)
		require.EqualValues(t, 2, owners[0].operate("k", casOp("e", "f")).Version)
		read("f", 2)
	}
}

// A peer sends the bytes of an eventual write only if the proposer's node lacks them.
func TestEventualValueIsSentOnlyIfNeeded(t *testing.T) {
	value := strings.Repeat("v", 10_000)
	for _, row := range []struct {
		firstHolder int
		sent        bool
	}{{0, false}, {1, true}} {
		for _, op := range []register.Operation{{}, casOp(value, "new")} {
			s := newCluster(t, 1, 3)
			owners := s.owners("k")
			storeEventual(t, value, core.SyncNow, owners[row.firstHolder:]...)
			r := owners[0].operate("k", op)
			require.NoError(t, r.err)
			require.Equal(t, cmp.Or(string(op.Value.Data), value), texts(r.Record))
			require.Equal(t, row.sent, s.bytes > len(value), "%+v", row)
		}
	}
}

// A node remembers beyond the eviction of a proposer whether its promise may be in use.
func TestGetAfterEviction(t *testing.T) {
	for _, unanswered := range []bool{false, true} {
		s := newCluster(t, 1, 3)
		s.noEventual = true // the second put sends its Accept immediately
		owners := s.owners("k")
		require.NoError(t, owners[0].operate("k", putOp("a")).err)
		s.run(time.Second)
		owners[0].c.opts.MaxIdleProposerBytes = 1
		if unanswered {
			for _, n := range owners {
				n.refuses = errLost
			}
			require.Error(t, owners[0].operate("k", putOp("b")).err)
			s.run(time.Minute)
			for _, n := range owners {
				n.refuses = nil
			}
		} else {
			owners[0].c.Forget([]byte("k"))
		}
		require.Empty(t, owners[0].c.proposers.idle)
		s.noEventual = false
		storeEventual(t, "c", core.SyncNow, owners...)
		clear(s.kinds)
		require.Equal(t, "c", texts(owners[0].operate("k", register.Operation{}).Record))
		require.Equal(t, unanswered, s.kinds[register.Accept] > 0)
	}
}

// getAfterFailure stores an unsynced eventual write on the first owners, and reads it. Then all
// owners crash, and the first one stays down. It returns the result of a second read.
func getAfterFailure(t *testing.T, copies int) string {
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	storeEventual(t, "a", core.SyncLater, owners[:copies]...)
	require.Equal(t, "a", texts(owners[0].operate("k", register.Operation{}).Record))
	for _, n := range owners {
		n.crash()
	}
	owners[0].kill()
	r := owners[1].operate("k", register.Operation{})
	require.NoError(t, r.err)
	return texts(r.Record)
}

func TestGetNeverReturnsLess(t *testing.T) {
	for copies := 1; copies <= 3; copies++ {
		require.Equal(t, "a", getAfterFailure(t, copies), "%d copies", copies)
	}
}

// swapAfterEventualWrite swaps a value that an eventual write has replaced. The proposer has cached
// promises, and its own node has missed the write.
func swapAfterEventualWrite(t *testing.T) *opResult {
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	require.NoError(t, owners[0].operate("k", putOp("a")).err)
	s.run(time.Second)
	storeEventual(t, "b", core.SyncNow, owners[1:]...)
	r := owners[0].operate("k", casOp("a", "c"))
	require.NoError(t, r.err)
	return r
}

func TestSwapSeesEventualWrite(t *testing.T) {
	r := swapAfterEventualWrite(t)
	require.Equal(t, register.Mismatch, r.Verdict)
	require.Equal(t, "b", texts(r.Record))
}

// A write in a namespace without eventual writes needs no query.
func TestWriteWithoutQuery(t *testing.T) {
	s := newCluster(t, 1, 3)
	s.noEventual = true
	for _, n := range s.nodes {
		require.NoError(t, n.operate("k", putOp("v")).err)
	}
	require.Zero(t, s.kinds[register.Query])
}
