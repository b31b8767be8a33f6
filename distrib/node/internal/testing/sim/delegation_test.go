package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// TestNoNodeComparesWholeRing lets one of twelve nodes fail while it has write intents for the
// whole ring. Every key lacks a replica, and no node has recorded that.
func TestNoNodeComparesWholeRing(t *testing.T) {
	const nodes = 12
	for _, f := range []fault{crash, wipe} {
		l := newLargeRun(LargeOptions{Seed: 1, Nodes: nodes, Keys: 100})
		w := l.w
		t.Cleanup(w.killAll)
		for _, n := range w.nodes {
			n.start()
		}
		l.await("the start", time.Second, w.pendingWork)
		l.forEachKey(func(k *largeKey) {
			k.linearizable = false
			l.write(k, false)
		})
		l.awaitClients("the writes")
		for _, k := range l.keys {
			require.True(t, removeRecord(w.owners([]byte(k.name))[2].process.Data, []byte(k.name)))
		}
		failed := w.nodes[0]
		for bucket := range uint64(256) {
			mustNot(failed.process.Dirty.RecordIntent(bucket << 56))
		}

		compared := map[*node][]ring.Span{}
		w.onCompare = func(from *node, tokens ring.Span) { compared[from] = append(compared[from], tokens) }
		failed.kill(0)
		if f == wipe {
			failed.store = storetest.NewMem()
		}
		failed.start()
		l.await("the repair", time.Second, w.pendingWork)
		l.checkOwners()
		require.Empty(t, w.history.violations)
		for n, spans := range compared {
			require.Less(t, damage.Tokens{}.With(spans...).Share(), 1.25*numOwners/nodes, "%v: %s", f, n.name())
		}
	}
}
