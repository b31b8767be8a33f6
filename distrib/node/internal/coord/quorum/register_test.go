package quorum

import (
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// ownersOf returns the preference list of key.
func (c *cluster) ownersOf(key string) (ids []uint64) {
	for _, n := range c.ring.Replicas(ring.TokenOf([]byte(key))) {
		ids = append(ids, c.ring.Node(n).ID)
	}
	return ids
}

// putLinearizable writes value through the register of key.
func (c *cluster) putLinearizable(key, value string) {
	r, err := c.server(c.ownersOf(key)[0]).opts.Linear.Operate(c.t.Context(), []byte(key), registerPut(value))
	require.NoError(c.t, err)
	require.Equal(c.t, register.Done, r.Verdict)
	c.wait() // let the commit reach all owners
}

// TestEventualGetOfKeyWithRegister checks that an eventual read returns the decided value.
func TestEventualGetOfKeyWithRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co := c.coordinator(5)
		c.putLinearizable("k", "red")
		for _, r := range []int{1, 2, 3} {
			got, err := co.Get(t.Context(), []byte("k"), ReadOptions{R: r})
			require.NoError(t, err)
			require.Equal(t, "red", texts(got.Record))
		}
		c.wait()
	})
}

// readRegister returns the result of a linearizable get of key.
func (c *cluster) readRegister(key string) (r *linear.Result) {
	r, err := c.server(c.ownersOf(key)[1]).opts.Linear.Operate(c.t.Context(), []byte(key), register.Operation{})
	require.NoError(c.t, err)
	return r
}

// TestEventualPutOfKeyWithRegister checks that the register sees eventual puts, which never use it.
// A put without a context replaces all versions. A put with a context replaces the versions that it
// has seen, and becomes a sibling of the rest.
func TestEventualPutOfKeyWithRegister(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, key := newCluster(t, 1), []byte("k")
		c.putLinearizable("k", "red")
		co, before := c.coordinator(5), c.readRegister("k").Context
		put := func(v distrib.Value, o WriteOptions) *WriteResult {
			c.rejectPaxos(true)
			defer c.rejectPaxos(false)
			r, err := co.Put(t.Context(), key, v, o)
			require.NoError(t, err)
			return r
		}
		blue := put(value("blue"), WriteOptions{Overwrite: true})
		require.Equal(t, 1, blue.Siblings)
		r := c.readRegister("k")
		require.Equal(t, "blue", texts(r.Record))
		require.Equal(t, r.Context, blue.Context)

		sibling := put(value("old"), WriteOptions{Context: before})
		require.Equal(t, 2, sibling.Siblings)
		deleted := put(distrib.Value{Deleted: true}, WriteOptions{Context: sibling.Context})
		require.Equal(t, 2, deleted.Siblings, "the delete's context does not cover the other sibling")
		_, live := core.AsOf(c.readRegister("k").Record, 0)
		require.Equal(t, 1, live)
		c.wait()
		require.Empty(t, c.dirty)
		require.Equal(t, Load{}, co.Load())
	})
}

// TestKeyWithRegisterStaysWritable checks that a minority accepts the same puts as for any other
// key, even if it has accepted a value that it cannot confirm.
func TestKeyWithRegisterStaysWritable(t *testing.T) {
	for _, learned := range []bool{true, false} {
		for _, o := range []WriteOptions{{W: 1, Strict: true}, {W: 1, Strict: true, Overwrite: true}, {Overwrite: true}, {W: All, Overwrite: true}} {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, 1)
				owners := c.ownersOf("k")
				c.losesCommits = !learned
				c.putLinearizable("k", "red")
				c.down[owners[1]], c.down[owners[2]] = true, true
				_, err := c.coordinator(owners[0]).Put(t.Context(), []byte("k"), value("blue"), o)
				require.NoError(t, err, "learned %v, %+v", learned, o)
				c.wait()
				c.heal()
				require.Contains(t, texts(c.readRegister("k").Record), "blue")
				c.wait()
			})
		}
	}
}

// TestOverwriteReplacesUnlearnedWrite checks that a put at QUORUM replaces a linearizable write
// that is not in any record yet.
func TestOverwriteReplacesUnlearnedWrite(t *testing.T) {
	for by := uint64(1); by <= 5; by++ {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, by)
			c.losesCommits = true
			c.putLinearizable("k", "red")
			require.NoError(t, errOf(c.server(by).Put(t.Context(), []byte("k"), value("blue"), WriteOptions{Overwrite: true})))
			require.Equal(t, "blue", texts(c.readRegister("k").Record))
			require.Equal(t, "blue", c.visible([]byte("k")))
		})
	}
}

// TestEventualPutBecomesUnmergedWrite checks that a linearizable get reports the write of an owner
// that has missed the register's value, and that a repeated store does not undo the next write.
func TestEventualPutBecomesUnmergedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, key := newCluster(t, 1), []byte("k")
		owners, o := c.ownersOf("k"), WriteOptions{W: 1, Strict: true, Overwrite: true}
		c.unreachable[owners[2]] = true
		c.putLinearizable("k", "red")
		c.unreachable = map[uint64]bool{owners[0]: true, owners[1]: true}
		co := c.coordinator(owners[2])
		ticket, err := c.reserve(co, key, o)
		require.NoError(t, err)
		require.NoError(t, errOf(c.store(co, key, ticket, "blue", o)))
		c.wait()
		c.unreachable = map[uint64]bool{}
		c.rejectsPaxos[owners[1]] = true // so that the quorum includes the third owner
		require.ElementsMatch(t, []string{"red", "blue"}, strings.Fields(texts(c.readRegister("k").Record)))

		c.putLinearizable("k", "green")
		require.NoError(t, errOf(c.store(co, key, ticket, "blue", o)))
		c.wait()
		require.Equal(t, "green", texts(c.readRegister("k").Record))
		require.Equal(t, "green", c.visible(key))
	})
}

// TestOverwritesRaceWithLinearizableWrite has overwrites race with a key's first linearizable
// write, on one coordinator or on three. All of them must succeed, because no request fails.
func TestOverwritesRaceWithLinearizableWrite(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(testenv.Size(150, 500, 1500))) {
		synctest.Test(t, func(t *testing.T) {
			c, key := newClusterOf(t, seed, 3), []byte("k")
			nodes := []*Coordinator{c.server(1), c.server(2), c.server(3)}
			var writers sync.WaitGroup
			for w := range uint64(16) {
				writers.Go(func() {
					for i := range uint64(4) {
						_, err := nodes[w%3*(seed%2)].Put(t.Context(), key, value("v"), WriteOptions{Overwrite: true})
						assert.NoError(t, err, "seed %d", seed)
						if w == 0 && i == seed%3 {
							assert.NoError(t, errOf(nodes[seed/6%3].opts.Linear.Operate(t.Context(), key, registerPut("v"))))
						}
					}
				})
			}
			writers.Wait()
			c.wait()
		})
	}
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
			c.rejectsPaxos[owners[2]] = true // so it does not learn that the key has a register
			proposer := c.server(owners[0]).opts.Linear
			_, err := proposer.Operate(t.Context(), []byte("k"), first)
			require.NoError(t, err)
			c.wait()
			_, err = c.coordinator(owners[2]).Put(t.Context(), []byte("k"), value("blue"), WriteOptions{})
			require.NoError(t, err)
			c.wait()
			_, err = proposer.Operate(t.Context(), []byte("k"), registerPut("green"))
			require.NoError(t, err)
			require.Equal(t, "green", texts(c.readRegister("k").Record))
			c.wait()
		}
	})
}
