package quorum

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// ownersOf returns the preference list of key.
func (c *cluster) ownersOf(key string) (ids []uint64) {
	for _, n := range c.ring.Replicas(ring.TokenOf([]byte(key))) {
		ids = append(ids, c.ring.Node(n).ID)
	}
	return ids
}

// promote makes key linearizable by writing value through its register.
func (c *cluster) promote(key, value string) {
	r, err := c.server(c.ownersOf(key)[0]).opts.Linear.Operate(c.t.Context(), []byte(key), registerPut(value))
	require.NoError(c.t, err)
	require.Equal(c.t, register.Done, r.Verdict)
	c.wait() // let the commit reach all owners
}

// TestEventualGetOfLinearizableKey checks that an eventual read returns the decided value and
// reports that the key is linearizable.
func TestEventualGetOfLinearizableKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co := c.coordinator(5)
		_, err := co.Put(t.Context(), []byte("other"), value("red"), WriteOptions{})
		require.NoError(t, err)
		got, err := co.Get(t.Context(), []byte("other"), ReadOptions{})
		require.NoError(t, err)
		require.False(t, got.Linearizable)
		c.promote("k", "red")
		for _, r := range []int{1, 2, 3} {
			got, err := co.Get(t.Context(), []byte("k"), ReadOptions{R: r})
			require.NoError(t, err)
			require.True(t, got.Linearizable)
			require.Equal(t, "red", texts(got.Record))
		}
		c.wait()
	})
}

// put calls StartPut if started is set, and Put otherwise.
func (c *cluster) put(co *Coordinator, started bool, key string, v distrib.Value, o WriteOptions) (*WriteResult, error) {
	if !started {
		return co.Put(c.t.Context(), []byte(key), v, o)
	}
	return coordinator.Await(c.t.Context(), func(done func(*WriteResult, error)) func(error) {
		return co.StartPut(c.t.Context(), []byte(key), v, o, done)
	})
}

// readRegister returns the result of a linearizable get of key.
func (c *cluster) readRegister(key string) (r *linear.Result) {
	r, err := c.server(c.ownersOf(key)[1]).opts.Linear.Operate(c.t.Context(), []byte(key), register.Operation{})
	require.NoError(c.t, err)
	return r
}

// TestEventualPutOfLinearizableKey checks that the register applies an eventual put. A put without
// a context replaces all versions. A put with a context replaces the versions that it has seen, and
// becomes a sibling of the rest.
func TestEventualPutOfLinearizableKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, started := range []bool{false, true} {
			c := newCluster(t, 1)
			for id := range uint64(5) {
				c.slow[id+1] = time.Millisecond // equal delays keep a commit from overtaking its accept
			}
			c.promote("k", "red")
			co := c.coordinator(5)
			before := c.readRegister("k").Context
			put, err := c.put(co, started, "k", value("blue"), WriteOptions{W: All, Overwrite: true})
			require.NoError(t, err)
			require.True(t, put.Linearizable)
			require.Equal(t, 1, put.Siblings)
			require.NotZero(t, put.OpID)
			require.Len(t, put.Acks, 3)
			require.Equal(t, "blue", texts(c.convergedRecord("k")), "a read at ONE must see a write at ALL")
			r := c.readRegister("k")
			require.Equal(t, "blue", texts(r.Record))
			require.Equal(t, r.Context, put.Context)

			sibling, err := c.put(co, started, "k", value("old"), WriteOptions{Context: before})
			require.NoError(t, err)
			require.Equal(t, 2, sibling.Siblings)
			put, err = c.put(co, started, "k", distrib.Value{Deleted: true}, WriteOptions{Context: sibling.Context})
			require.NoError(t, err)
			require.Equal(t, 2, put.Siblings, "the delete's context does not cover the other sibling")
			r = c.readRegister("k")
			_, live := core.AsOf(r.Record, 0)
			require.Equal(t, 1, live)
			again, err := c.put(co, started, "k", distrib.Value{Deleted: true}, WriteOptions{Context: sibling.Context, Op: put.OpID, Retried: true})
			require.NoError(t, err)
			require.Equal(t, put.Dot, again.Dot, "the retry must not be applied again")
			c.wait()
			require.Empty(t, c.dirty)
			require.Zero(t, co.Load().Operations)
			require.Zero(t, co.Load().Bytes)
		}
	})
}

// TestEventualPutOfLinearizableKeyInMinority checks that the put fails, and that the error gives
// the reason and the reachable owners.
func TestEventualPutOfLinearizableKeyInMinority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, started := range []bool{false, true} {
			c := newCluster(t, 1)
			c.promote("k", "red")
			owners := c.ownersOf("k")
			c.down[owners[1]], c.down[owners[2]] = true, true
			co := c.coordinator(owners[0])
			_, err := c.put(co, started, "k", value("blue"), WriteOptions{W: 1})
			var e *coordinator.Error
			require.ErrorAs(t, err, &e)
			require.Equal(t, coordinator.Failed, e.Outcome)
			require.ErrorIs(t, err, core.ErrLinearizable)
			require.ErrorContains(t, err, fmt.Sprintf("the key is linearizable: only n%d can be reached, which is not a majority", owners[0]))
			require.ErrorContains(t, err, `put "k": FAILED`)
			c.wait()
			require.Zero(t, co.Load().Operations)
			c.down = map[uint64]bool{}
			require.Equal(t, "red", texts(c.readRegister("k").Record))
			c.wait()
		}
	})
}

// TestEventualPutBecomesUnmergedWrite checks that the next linearizable operation reports a write
// that was stored by a replica that did not know the key was linearizable.
func TestEventualPutBecomesUnmergedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		owners := c.ownersOf("k")
		c.unreachable[owners[2]] = true
		c.promote("k", "red")
		c.unreachable = map[uint64]bool{owners[0]: true, owners[1]: true}
		put, err := c.coordinator(owners[2]).Put(t.Context(), []byte("k"), value("blue"), WriteOptions{W: 1, Strict: true})
		require.NoError(t, err)
		require.False(t, put.Linearizable, "the first replica did not know that the key is linearizable")
		c.wait()
		c.unreachable = map[uint64]bool{}
		c.rejectsPaxos[owners[1]] = true // so that the quorum includes the third owner
		r := c.readRegister("k")
		require.Equal(t, 1, r.UnmergedWrites)
		require.ElementsMatch(t, []string{"red", "blue"}, strings.Fields(texts(r.Record)))
		again, err := c.coordinator(owners[0]).Put(t.Context(), []byte("k"), value("blue"), WriteOptions{Op: put.OpID, Retried: true})
		require.NoError(t, err)
		require.Equal(t, put.Dot, again.Dot, "the retry must be recognized as the same write")
		c.wait()
	})
}

// TestEventualPutHalfKnown lets a slow replica store a write that has meanwhile been routed to the
// register. Once the register has overwritten that write, the replica's copy must not reappear. If
// the register is unreachable, the outcome must be UNKNOWN.
func TestEventualPutHalfKnown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, reachable := range []bool{true, false} {
			c := newCluster(t, 1)
			owners := c.ownersOf("k")
			c.rejectsPaxos[owners[0]] = true // so it does not learn that the key is linearizable
			_, err := c.server(owners[1]).opts.Linear.Operate(t.Context(), []byte("k"), registerPut("red"))
			require.NoError(t, err)
			c.wait()
			c.putDelay[owners[0]] = time.Second // it gets the first write, and is slow
			c.peerStatus[owners[1]], c.peerStatus[owners[2]] = core.Suspect, core.Suspect
			c.rejectsPaxos[owners[1]], c.rejectsPaxos[owners[2]] = !reachable, !reachable
			self := uint64(1)
			for slices.Contains(owners, self) {
				self++
			}
			put, err := c.coordinator(self).Put(t.Context(), []byte("k"), value("blue"), WriteOptions{})
			if !reachable {
				var e *coordinator.Error
				require.ErrorAs(t, err, &e)
				require.Equal(t, coordinator.Unknown, e.Outcome)
				require.ErrorIs(t, err, core.ErrLinearizable)
				c.wait()
				require.True(t, c.dirty["k"], "one replica has a write that the others lack")
				continue
			}
			require.NoError(t, err)
			require.True(t, put.Linearizable)
			c.wait()
			require.True(t, c.dirty["k"])
			held, err := c.nodes[owners[0]].Data.Read([]byte("k"))
			require.NoError(t, err)
			require.Equal(t, "blue", texts(held))
			require.Equal(t, owners[0], held[0].Dot.Node)
			for range 10 {
				_, err := c.server(owners[1]).opts.Linear.Operate(t.Context(), []byte("k"), registerPut("green"))
				require.NoError(t, err)
			}
			c.wait()
			c.rejectsPaxos[owners[0]], c.rejectsPaxos[owners[2]] = false, true
			got := c.readRegister("k")
			require.Equal(t, "green", texts(vclock.Visible(got.Record)))
			c.wait()
		}
	})
}

// TestResolveOfLinearizableKey checks that OpStatus reports an applied write as committed, and
// aborts any other.
func TestResolveOfLinearizableKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		op := registerPut("red")
		op.ID = distrib.OpID{1}
		_, err := c.server(1).opts.Linear.Operate(t.Context(), []byte("k"), op)
		require.NoError(t, err)
		c.wait()
		co := c.coordinator(5)
		status, acks, err := co.OpStatus(t.Context(), []byte("k"), op.ID, 0)
		require.NoError(t, err)
		require.Equal(t, Committed, status)
		require.NotEmpty(t, acks)

		late := registerPut("late")
		late.ID, late.Retried = distrib.OpID{2}, true
		status, _, err = co.OpStatus(t.Context(), []byte("k"), late.ID, 0)
		require.NoError(t, err)
		require.Equal(t, Aborted, status)
		require.Equal(t, "ABORTED", status.String())
		_, err = co.opts.Linear.Operate(t.Context(), []byte("k"), late)
		var e *coordinator.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, coordinator.Failed, e.Outcome)
		require.ErrorIs(t, err, linear.ErrCancelled)

		c.unreachable[c.ownersOf("k")[0]], c.unreachable[c.ownersOf("k")[1]] = true, true
		_, _, err = co.OpStatus(t.Context(), []byte("k"), distrib.OpID{3}, 0)
		require.ErrorAs(t, err, &e, "a minority must not report a status")
		c.wait()
	})
}

// TestResolveOfForgottenEventualPut checks that OpStatus does not report an acknowledged put as
// aborted. The put precedes the register, so only the record can remember it. OpStatus must still
// abort a write that began after the promotion, although the record's watermark covers it.
func TestResolveOfForgottenEventualPut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co := c.coordinator(1)
		for n := range byte(2 * vclock.MaxRecentOps) {
			require.NoError(t, errOf(co.Put(t.Context(), []byte("k"), value("v"), overwriteOptions(1+n))))
			c.wait()
		}
		c.promote("k", "red")
		afterPromotion := distrib.TimestampOf(time.Now())
		time.Sleep(time.Millisecond)
		// These writes evict the remaining puts from the record, and then evict the history.
		for _, writes := range []int{0, 2 * vclock.MaxRecentOps, register.MaxHistory} {
			for range writes {
				c.promote("k", "red")
			}
			for n := range byte(2 * vclock.MaxRecentOps) {
				put := overwriteOptions(1 + n)
				status, _, err := co.OpStatus(t.Context(), []byte("k"), put.Op, put.Since)
				require.NoError(t, err)
				require.Contains(t, []OpStatus{Committed, HistoryExpired}, status, "put %d after %d writes", 1+n, writes)
			}
			if writes < register.MaxHistory {
				status, _, err := co.OpStatus(t.Context(), []byte("k"), distrib.OpID{100, byte(writes)}, afterPromotion)
				require.NoError(t, err)
				require.Equal(t, Aborted, status)
			}
		}
		c.wait()
	})
}

func registerPut(v string) register.Operation {
	return register.Operation{Kind: register.Put, Value: distrib.Value{Data: []byte(v)}}
}

// TestRegisterPutReplacesEventualPut checks that an unconditional linearizable put replaces an
// acknowledged eventual put, although its proposer held promises from before that put.
func TestRegisterPutReplacesEventualPut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mismatch := registerPut("red")
		mismatch.If, mismatch.Expect = register.IfValue, []byte("none")
		for _, first := range []register.Operation{registerPut("red"), mismatch} {
			c := newCluster(t, 1)
			owners := c.ownersOf("k")
			c.rejectsPaxos[owners[2]] = true // so it does not learn that the key is linearizable
			proposer := c.server(owners[0]).opts.Linear
			_, err := proposer.Operate(t.Context(), []byte("k"), first)
			require.NoError(t, err)
			c.wait()
			_, err = c.coordinator(owners[2]).Put(t.Context(), []byte("k"), value("blue"), WriteOptions{})
			require.NoError(t, err)
			c.wait()
			_, err = proposer.Operate(t.Context(), []byte("k"), registerPut("green"))
			require.NoError(t, err)
			require.Equal(t, "green", texts(vclock.Visible(c.readRegister("k").Record)))
			c.wait()
		}
	})
}
