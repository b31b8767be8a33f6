package register

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/assert"
)

// modelMutants are known bugs in the code around the state machines, which the model simulates.
// Each comes with a small scope that exposes it. A model checker that misses one proves nothing.
// Bugs inside the state machines need the build tag "mutants".
var modelMutants = []struct {
	name string
	modelMutant
	scope
}{
	{"a crash loses promises", modelMutant{unsyncedPromises: true},
		scope{scripts: scripts(ops(put(0, "a")), ops(put(1, "b"))), crashes: 1}},
	{"a crash loses accepted values", modelMutant{unsyncedAccepts: true},
		scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), crashes: 1}},
	{"a ballot below the promise is accepted", modelMutant{acceptOlder: true},
		scope{scripts: scripts(ops(put(0, "a")), ops(put(1, "b")))}},
	{"a ballot is reused after a restart", modelMutant{sameIncarnation: true},
		scope{scripts: scripts(ops(put(0, "a"), put(1, "b")), nil), restarts: 1}},
	{"two nodes have the same ID", modelMutant{sameNode: true},
		scope{scripts: scripts(ops(put(0, "a")), ops(put(1, "b")))}},
	{"an owner change does not use joint quorums", modelMutant{noJointQuorum: true},
		scope{scripts: scripts(ops(put(0, "a")), ops(get(1), get(2))), ownerChange: true}},
	{"registers are not copied to a new owner", modelMutant{noCopy: true},
		scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), ownerChange: true, dead: true}},
	{"the older epoch is not fenced", modelMutant{noFence: true},
		scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), ownerChange: true, staleProposer: true, acceptInFlight: true, secondEpoch: 3}},
	{"registers are copied before the older epoch is fenced", modelMutant{earlyCopy: true},
		scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), ownerChange: true, staleProposer: true, acceptInFlight: true, secondEpoch: 3}},
	{"a wiped node answers before it has copied the registers", modelMutant{answerBeforeCopy: true},
		scope{scripts: scripts(ops(put(0, "a")), ops(get(1))), wiped: true}},
	{"unmerged writes are not reported", modelMutant{hideUnmerged: true},
		eventualScopes["a swap with cached promises"]},
	{"a read returns an eventual write that is not synced", modelMutant{unsyncedReads: true},
		eventualScopes["a replica crashes between reads"]},
	{"records are not copied to a new owner", modelMutant{noRecordCopy: true},
		scope{scripts: scripts(ops(get(0)), ops(get(1))), stored: [3]string{"f", "", "f"}, ownerChange: true, secondEpoch: 3}},
}

func TestMutants(t *testing.T) {
	if testing.Short() {
		t.Skip("slow under the race detector, and single-threaded")
	}
	defer debug.SetGCPercent(debug.SetGCPercent(1000))
	for _, c := range modelMutants {
		s := c.scope
		s.mutant = c.modelMutant
		requireFound(t, c.name, s)
	}
}

// requireFound fails the test unless the model checker finds a violation in s.
func requireFound(t *testing.T, name string, s scope) {
	s.syncReplies = true
	var x *explorer
	var steps int
	if ((s.ownerChange || s.wiped) && s.secondEpoch == 0) || s.reap != nil {
		x, steps = randomWalk(&s, 400_000)
	} else {
		x = explore(&s, 100_000)
		steps = len(x.seen)
	}
	assert.NotEmpty(t, x.violation, "%s: not found in %d states", name, steps)
	t.Logf("%-52s %7d states: %s", name, steps, x.violation)
}
