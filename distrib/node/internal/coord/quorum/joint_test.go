package quorum

import (
	"fmt"
	"math/bits"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// runWrite runs a write to completion. down and lostOnes are bitmasks of the nodes that reject
// requests and of those that never reply.
func runWrite(w *writeState, down, lostOnes uint) {
	todo := w.next()
	for len(todo) > 0 {
		s := todo[0]
		todo = todo[1:]
		var err error
		switch bit := uint(1) << s.Node; {
		case down&bit != 0:
			err = core.ErrRefused
		case lostOnes&bit != 0:
			err = errLost
		}
		w.handleReply(s.attempt, err)
		todo = append(todo, w.next()...)
	}
}

// subset returns the node IDs whose bits are set.
func subset(set uint) (ids []uint64) {
	for id := uint64(1); id < 16; id++ {
		if set&(1<<id) != 0 {
			ids = append(ids, id)
		}
	}
	return ids
}

// TestJointQuorums enumerates all outgoing and incoming configurations of up to three of five
// nodes, all W, and all sets of rejecting or unresponsive nodes, with and without a fallback. It
// checks three properties:
//
//   - A read of either configuration with R+W > N finds an acknowledged write.
//   - A write succeeds if enough owners of each configuration are healthy.
//   - No node has acknowledged a write whose outcome is Failed.
func TestJointQuorums(t *testing.T) {
	const nodes, fallback = 5, 6
	acknowledged, checked := 0, 0
	for oldSet := uint(2); oldSet < 1<<(nodes+1); oldSet += 2 {
		for newSet := uint(2); newSet < 1<<(nodes+1); newSet += 2 {
			if bits.OnesCount(oldSet) > 3 || bits.OnesCount(newSet) > 3 {
				continue
			}
			replicas := jointReplicas(subset(oldSet), subset(newSet))
			for w := 1; w <= max(bits.OnesCount(oldSet), bits.OnesCount(newSet)); w++ {
				for failing := uint(0); failing < 1<<(nodes+1); failing += 2 {
					for _, silent := range []bool{false, true} {
						for _, withFallback := range []bool{false, true} {
							checked++
							if checkJointWrite(t, replicas, w, failing, silent, withFallback, fallback) {
								acknowledged++
							}
						}
					}
				}
			}
		}
	}
	require.Greater(t, acknowledged, checked/4)
	require.Less(t, acknowledged, checked)
}

func checkJointWrite(t *testing.T, replicas []ring.Replica, w int, failing uint, silent, withFallback bool, fallback uint64) bool {
	k := candidates{owners: replicas, reachable: len(replicas)}
	if withFallback {
		k.fallbacks.list = []uint64{fallback}
	}
	need, err := writeQuorums(w, k.ownerCount())
	require.NoError(t, err)
	write := newWriteState(k, need, nil)
	down, gone := failing, uint(0)
	if silent {
		runWrite(&write, gone, down)
	} else {
		runWrite(&write, down, gone)
	}
	scene := func() string {
		return fmt.Sprintf("owners %v, W %d, failing nodes %v, silent %v, fallback %v", replicas, w, subset(failing), silent, withFallback)
	}
	outcome, holds := write.outcome(), write.acks()
	if outcome == coordinator.Pending {
		t.Fatal(scene(), "the write never completes")
	}
	there, n := jointCount{}, k.ownerCount()
	for _, s := range replicas {
		if failing&(1<<s.Node) == 0 {
			there.add(s.Configs)
		}
	}
	if outcome != coordinator.OK {
		if there.reaches(need) {
			t.Fatal(scene(), "enough owners are healthy, but the outcome is", outcome)
		}
		if outcome == coordinator.Failed && len(holds) > 0 {
			t.Fatal(scene(), "the write failed, but is stored on", holds)
		}
		return false
	}
	for end, e := range []ring.ConfigSet{ring.Outgoing, ring.Incoming} {
		without := 0 // owners in this configuration for which neither the owner nor a fallback has the write
		for _, s := range replicas {
			has := slices.ContainsFunc(holds, func(p Ack) bool { return p.FallbackFor == s.Node || (p.FallbackFor == 0 && p.Node == s.Node) })
			if s.Configs&e != 0 && !has {
				without++
			}
		}
		if r := n[end] - min(w, n[end]) + 1; without >= r {
			t.Fatal(scene(), "a read of", r, "owners in configuration", end, "may miss the write")
		}
	}
	return true
}
