package storetest

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// padding makes a write too large for the space that a store has preallocated.
var padding = make([]byte, 512<<10)

// contents is one state of a store.
type contents map[string]string

// logEntry is one write in the model of a store.
type logEntry struct {
	tag      []byte // occurs only in this write
	apply    func(contents)
	failed   bool // the write is not visible, but a crash may bring it back
	backfill bool // the write bypasses the WAL, so that it does not depend on earlier ones
}

// history applies random writes and faults to a store, and compares it with a log of the writes.
type history struct {
	t      *testing.T
	rng    *rand.Rand
	store  core.Store
	faults Faults
	tags   int
	full   bool

	opened contents   // the state after the last crash
	log    []logEntry // the writes since then
	// The last sync that has written anything covers log[tail:synced].
	tail, synced int

	seen map[string]int // the situations that have occurred
}

// randomHistories checks the contract of core.Store under crashes, dropped tails and a full disk.
// It requires that some writes are really refused or lost, because the simulator relies on those
// effects.
func randomHistories(t *testing.T, open Open) {
	h := &history{t: t, rng: rand.New(rand.NewPCG(1, 2)), opened: contents{}, seen: map[string]int{}}
	h.store, h.faults = open(t)
	for range 1000 {
		switch r := h.rng.IntN(100); {
		case r < 4:
			h.crash()
		case r < 10:
			h.dropTail()
		case r < 12, h.full && r < 40:
			h.full = !h.full
			h.faults.SetFull(h.full)
		case r < 25:
			h.backfill()
		default:
			h.write()
		}
		require.Equal(t, h.state(len(h.log), -1), h.scan())
	}
	for _, situation := range []string{"refused write", "dropped sync", "backfill after a dropped sync"} {
		require.Positive(t, h.seen[situation], situation)
	}
}

func (h *history) key() []byte { return fmt.Appendf(nil, "key%02d", h.rng.IntN(40)) }

func (h *history) newTag() []byte {
	h.tags++
	return fmt.Appendf(nil, "<%d>", h.tags)
}

func (h *history) scan() contents {
	c := contents{}
	require.NoError(h.t, h.store.Scan(nil, nil, func(key, value []byte) error {
		c[string(key)] = string(value)
		return nil
	}))
	return c
}

// state returns the contents after the first n entries and all successful backfills. If
// firstRevived is not negative, the failed entries from that index on take effect too.
func (h *history) state(n, firstRevived int) contents {
	c := maps.Clone(h.opened)
	for i, e := range h.log {
		survives := i < n || (e.backfill && !e.failed)
		isRevived := 0 <= firstRevived && firstRevived <= i
		if survives && (!e.failed || isRevived) {
			e.apply(c)
		}
	}
	return c
}

// write applies a batch, deletes a range or only syncs.
func (h *history) write() {
	e, sync := logEntry{tag: h.newTag()}, []core.Sync{core.SyncNow, core.SyncSoon, core.SyncLater}[h.rng.IntN(3)]
	var err error
	switch h.rng.IntN(10) {
	case 0:
		h.finish(h.store.Apply(nil, core.SyncNow), core.SyncNow)
		return
	case 1:
		bounds := []string{string(h.key()), string(h.key())}
		lower, upper := slices.Min(bounds), slices.Max(bounds)+string(e.tag)
		e.apply = func(c contents) { maps.DeleteFunc(c, func(key, _ string) bool { return lower <= key && key < upper }) }
		err = h.store.DeleteRange([]byte(lower), []byte(upper), sync)
	default:
		ops := []core.Op{{Key: h.key(), Value: e.tag}}
		for range h.rng.IntN(4) {
			ops = append(ops, core.Op{Key: h.key(), Value: e.tag, Delete: h.rng.IntN(2) == 0})
		}
		if h.full && h.rng.IntN(2) == 0 { // a small write may fit in the space that the store holds already
			ops = append(ops, core.Op{Key: e.tag, Value: padding}, core.Op{Key: e.tag, Delete: true})
		}
		e.apply = func(c contents) {
			for _, op := range ops {
				delete(c, string(op.Key))
				if !op.Delete {
					c[string(op.Key)] = string(e.tag)
				}
			}
		}
		err = h.store.Apply(ops, sync)
	}
	e.failed = err != nil
	h.log = append(h.log, e)
	h.finish(err, sync)
}

// backfill runs a backfill with concurrent writes. The backfill comes first in the log, because
// those writes hide its entries.
func (h *history) backfill() {
	tag, existing, added := h.newTag(), h.scan(), contents{}
	var ops []core.Op
	for _, i := range h.rng.Perm(40)[:1+h.rng.IntN(4)] {
		key := fmt.Sprintf("key%02d", i)
		ops = append(ops, core.Op{Key: []byte(key), Value: tag})
		if existing[key] == "" {
			added[key] = string(tag)
		}
	}
	at := len(h.log)
	h.log = append(h.log, logEntry{apply: func(c contents) { maps.Copy(c, added) }, backfill: true})
	err := h.store.Backfill(h.t.Context(), func() ([]core.Op, error) {
		for range h.rng.IntN(4) {
			h.write()
		}
		return ops, nil
	})
	h.log[at].failed = err != nil
	h.finish(err, core.SyncNow)
}

// finish records the result of a call. Only a full disk may fail it.
func (h *history) finish(err error, sync core.Sync) {
	switch {
	case err != nil:
		require.True(h.t, h.full, "%v", err)
		h.seen["refused write"]++
	case sync == core.SyncNow && h.firstInWAL(h.synced, len(h.log)) >= 0:
		h.tail, h.synced = h.synced, len(h.log)
	}
}

// firstInWAL returns the index of the first entry in log[from:to] that is in the WAL, or -1.
func (h *history) firstInWAL(from, to int) int {
	if i := slices.IndexFunc(h.log[from:to], func(e logEntry) bool { return !e.failed && !e.backfill }); i >= 0 {
		return from + i
	}
	return -1
}

func (h *history) crash() {
	h.store = h.faults.Crash()
	h.reopened(h.synced)
}

func (h *history) dropTail() {
	first := h.firstInWAL(h.tail, h.synced)
	if first < 0 {
		return
	}
	hasBackfill := slices.ContainsFunc(h.log[first:], func(e logEntry) bool { return e.backfill && !e.failed })
	synced := h.synced
	var reported bool
	h.store, reported = h.faults.DropTail(h.log[first].tag)
	if h.reopened(h.tail) < synced {
		require.True(h.t, reported, "the store has lost a synced write without reporting it")
		h.seen["dropped sync"]++
		if hasBackfill {
			h.seen["backfill after a dropped sync"]++
		}
	}
}

// reopened requires that the store has a prefix of the log with at least the given length. It
// returns the length, and starts a new log.
func (h *history) reopened(atLeast int) (kept int) {
	got := h.scan()
	lastSuccess := len(h.log)
	for lastSuccess > 0 && h.log[lastSuccess-1].failed {
		lastSuccess--
	}
	matches := func(n int) bool { return maps.Equal(got, h.state(n, -1)) || maps.Equal(got, h.state(n, lastSuccess)) }
	for kept = len(h.log); !matches(kept); kept-- {
		if kept == atLeast {
			require.Equal(h.t, h.state(kept, -1), got, "no prefix of %d to %d writes matches the reopened store", kept, len(h.log))
		}
	}
	h.opened, h.log, h.tail, h.synced, h.full = got, nil, 0, 0, false
	h.faults.SetFull(false)
	return kept
}
