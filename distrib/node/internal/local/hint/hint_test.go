package hint

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

func open(t *testing.T, s core.Store, maxBytes int64) *Hints {
	t.Helper()
	epochs, err := replica.NextIncarnation(s, 0)
	require.NoError(t, err)
	h, err := Open(Options{Store: s, Node: 1, ActorEpochs: epochs, MaxBytes: maxBytes})
	require.NoError(t, err)
	return h
}

// write reserves a version and stores it as a hint.
func write(h *Hints, target uint64, key, value string) (vclock.Dot, error) {
	reserved, err := h.Reserve(&core.ReserveRequest{Key: []byte(key), HintFor: target})
	if err != nil {
		return vclock.Dot{}, err
	}
	version := distrib.Sibling{Dot: reserved.Dot, Past: reserved.Past, Value: distrib.Value{Data: []byte(value)}}
	_, err = h.Merge(&core.MergeRequest{Key: []byte(key), Record: core.Record{version}, HintFor: target})
	return reserved.Dot, err
}

func put(t *testing.T, h *Hints, target uint64, key, value string) vclock.Dot {
	t.Helper()
	dot, err := write(h, target, key, value)
	require.NoError(t, err)
	return dot
}

// drain delivers all hints for a target and returns them.
func drain(t *testing.T, h *Hints, target uint64) map[string]string {
	return drainVia(t, h, target, router{})
}

// router is a Router whose functions are optional.
type router struct {
	check func(target uint64, key []byte) (last uint64, err error)
	pin   func() (release func())
}

func (r router) CheckDelivery(target uint64, key []byte) (last uint64, err error) {
	if r.check == nil {
		return 0, nil
	}
	return r.check(target, key)
}

func (r router) View() (*ring.View, func()) {
	if r.pin == nil {
		return nil, func() {}
	}
	return nil, r.pin()
}

func drainVia(t *testing.T, h *Hints, target uint64, r Router) map[string]string {
	t.Helper()
	got := map[string]string{}
	sent, err := h.Drain(t.Context(), target, r, nil, func(page []core.PageEntry) error {
		for _, k := range page {
			for _, s := range k.Record {
				got[string(k.Key)] += string(s.Value.Data)
			}
		}
		return nil
	})
	require.NoError(t, err)
	require.Len(t, got, sent)
	return got
}

// Hints and their sizes survive a crash, and hints are deleted after delivery.
func TestSurvivesRestart(t *testing.T) {
	s := storetest.NewMem()
	h := open(t, s, 0)
	large := string(bytes.Repeat([]byte("x"), 2*core.MaxInlineBytes))
	put(t, h, 3, "a", "1")
	put(t, h, 3, "b", large)
	put(t, h, 1<<64-1, "a", "2")
	before := h.Backlogs()
	require.Len(t, before, 2)
	require.Greater(t, before[0].Bytes, int64(len(large)))

	h = open(t, s.Crash(0), 0)
	require.Len(t, h.Backlogs(), len(before))
	for i, k := range h.Backlogs() {
		require.Equal(t, before[i].Bytes, k.Bytes)
		require.Equal(t, before[i].Target, k.Target)
	}
	r, err := h.Read(&core.ReadRequest{Key: []byte("a"), HintFor: 3})
	require.NoError(t, err)
	require.Equal(t, "1", string(r[0].Value.Data))
	require.Equal(t, map[string]string{"a": "1", "b": large}, drain(t, h, 3))
	require.Len(t, h.Backlogs(), 1)
	require.Equal(t, before[1].Bytes, h.Backlogs()[0].Bytes)
	require.Empty(t, drain(t, h, 3))
	require.Equal(t, map[string]string{"a": "2"}, drain(t, h, 1<<64-1))
	require.Empty(t, h.Backlogs())
}

// Hints over the size limit are rejected on arrival. Accepted hints are kept, and each target has
// its own limit.
func TestSizeLimit(t *testing.T) {
	h := open(t, storetest.NewMem(), 1000)
	n := 0
	var err error
	for ; err == nil; n++ {
		_, err = write(h, 3, fmt.Sprintf("k%02d", n), strings.Repeat("v", 100))
	}
	require.ErrorIs(t, err, core.ErrRefused)
	require.ErrorContains(t, err, "hints for node 3 use")
	require.ErrorContains(t, err, "the limit of 1000")
	put(t, h, 4, "other", "v")
	require.Len(t, drain(t, h, 3), n-1)
	put(t, h, 3, "again", "v")
}

// An error stops a drain. The next drain skips delivered hints, but resends a hint that changed
// during delivery.
func TestDrainResumes(t *testing.T) {
	h := open(t, storetest.NewMem(), 0)
	for i := range drainKeys + 6 {
		put(t, h, 3, fmt.Sprintf("k%d", i), "v")
	}
	changed, stop := "", errors.New("stop")
	n, err := h.Drain(t.Context(), 3, router{}, nil, func(page []core.PageEntry) error {
		if changed != "" {
			return stop
		}
		changed = string(page[2].Key)
		put(t, h, 3, changed, "new")
		return nil
	})
	require.ErrorIs(t, err, stop)
	require.Equal(t, drainKeys, n)
	rest := drain(t, h, 3)
	require.Len(t, rest, 7, "six unsent hints and the one that changed")
	require.Equal(t, "vnew", rest[changed])

	put(t, h, 3, "k", "v")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = h.Drain(ctx, 3, router{}, nil, func([]core.PageEntry) error { return nil })
	require.ErrorIs(t, err, context.Canceled)
	require.Len(t, h.Backlogs(), 1)
}

// A drain handles more hints than fit on one page, by count and by size.
func TestDrainPages(t *testing.T) {
	h := open(t, storetest.NewMem(), 0)
	for i := range 3*drainKeys + 5 {
		put(t, h, 3, fmt.Sprintf("k%d", i), "v")
	}
	for i := range 7 {
		put(t, h, 4, fmt.Sprintf("k%d", i), strings.Repeat("v", drainBytes/3))
	}
	require.Len(t, drain(t, h, 3), 3*drainKeys+5)
	require.Len(t, drain(t, h, 4), 7)
	require.Empty(t, h.Backlogs())
}

// The age of the oldest hint survives a restart. Once it exceeds MaxAge, new hints are rejected
// until the backlog is delivered.
func TestAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storetest.NewMem()
		h, began := open(t, s, 0), time.Now()
		timed := func(h *Hints, key string) error {
			now := distrib.Timestamp(time.Now().UnixMilli()) << 16
			_, err := h.Merge(&core.MergeRequest{HintFor: 3, Key: []byte(key), Record: core.Record{
				{Dot: vclock.Dot{Actor: vclock.Actor{Node: 2, ActorEpoch: 1}, Counter: 1}, Value: distrib.Value{Time: now, Data: []byte("v")}}}})
			return err
		}
		require.NoError(t, timed(h, "a"))
		time.Sleep(time.Hour)
		require.NoError(t, timed(h, "b"))
		require.True(t, began.Equal(h.Backlogs()[0].Oldest))
		h = open(t, s, 0)
		require.True(t, began.Equal(h.Backlogs()[0].Oldest), "after a restart")

		_, err := h.Drain(t.Context(), 3, router{}, nil, func([]core.PageEntry) error { return errors.New("gone") })
		require.ErrorContains(t, err, "deliver hints to node 3: gone")
		sent, err := h.Drain(t.Context(), 3, router{}, func(key []byte) bool { return string(key) == "b" }, func([]core.PageEntry) error { return nil })
		require.NoError(t, err)
		require.Equal(t, 1, sent)
		require.False(t, h.Backlogs()[0].Oldest.After(began.Add(time.Hour)), "the hint for b is still undelivered")
		time.Sleep(7*24*time.Hour - time.Hour)
		require.NoError(t, timed(h, "c"))
		time.Sleep(2 * time.Hour)
		err = timed(h, "d")
		require.ErrorIs(t, err, core.ErrRefused)
		require.ErrorContains(t, err, "have been undelivered for 170h")
		require.Len(t, drain(t, h, 3), 2)
		require.Equal(t, []Counts{{Target: 3, Stored: 1, Delivered: 3, Rejected: 1}}, h.Counts())
		require.Empty(t, h.Backlogs())
		require.NoError(t, timed(h, "d"))
		require.True(t, time.Now().Equal(h.Backlogs()[0].Oldest))
	})
}

// Pacer.Throttle is called with the size of each page, and nothing is delivered after it fails.
func TestDrainIsThrottled(t *testing.T) {
	h := open(t, storetest.NewMem(), 0)
	for i := range drainKeys + 6 {
		put(t, h, 3, fmt.Sprintf("%03d", i), "12")
	}
	h.opts.Pacer.Throttle = func(_ context.Context, bytes int) error {
		require.Equal(t, 5*drainKeys, bytes)
		return errors.New("no more")
	}
	sent, err := h.Drain(t.Context(), 3, router{}, nil, func([]core.PageEntry) error { return nil })
	require.ErrorContains(t, err, "no more")
	require.Equal(t, drainKeys, sent)
	h.opts.Pacer.Throttle = func(context.Context, int) error { return nil }
	require.Len(t, drain(t, h, 3), 6)
}

// A drain sends only what it has read under the view that it pins during the delivery.
func TestDrainPinsViewBeforeRead(t *testing.T) {
	h := open(t, storetest.NewMem(), 0)
	put(t, h, 3, "a", "before the pin")
	pinned := false
	pin := func() (release func()) {
		put(t, h, 3, "a", "at the pin")
		pinned = true
		return func() { pinned = false }
	}
	sent, err := h.Drain(t.Context(), 3, router{pin: pin}, nil, func(page []core.PageEntry) error {
		assert.True(t, pinned)
		assert.Len(t, page[0].Record, 2, "the record was read before the pin")
		return nil
	})
	require.NoError(t, err)
	require.Equal(t, 1, sent)
	require.False(t, pinned)
}

func TestDrainSkipsDiscardedHint(t *testing.T) {
	store := storetest.NewMem()
	h := open(t, store, 0)
	put(t, h, 3, "a", "1")
	discard := func() (release func()) {
		require.NoError(t, store.DeleteRange([]byte{byte(core.SpaceHint)}, []byte{byte(core.SpaceHint) + 1}, core.SyncLater))
		return func() {}
	}
	require.Empty(t, drainVia(t, h, 3, router{pin: discard}))

	replace := func() (release func()) {
		defer put(t, h, 3, "a", "new")
		return discard()
	}
	put(t, h, 3, "a", "discarded")
	require.Equal(t, map[string]string{"a": "new"}, drainVia(t, h, 3, router{pin: replace}))
	require.Empty(t, drain(t, h, 3), "the drain must delete the version that it has sent")
}

// A target that has left the cluster is pruned once it has no hints and is not in use.
func TestPruneTargets(t *testing.T) {
	h := open(t, storetest.NewMem(), 0)
	put(t, h, 3, "a", "1")
	put(t, h, 4, "a", "1")
	drain(t, h, 4)
	gone := func(node uint64) bool { return node != 5 }
	_, err := h.Read(&core.ReadRequest{Key: []byte("a"), HintFor: 5})
	require.NoError(t, err)
	h.PruneTargets(gone)
	targets := func() (list []uint64) {
		for _, c := range h.Counts() {
			list = append(list, c.Target)
		}
		return list
	}
	require.Equal(t, []uint64{3, 5}, targets(), "node 3 has hints, and node 5 is still a member")
	_, err = h.Drain(t.Context(), 3, router{}, nil, func([]core.PageEntry) error {
		h.PruneTargets(gone)
		require.Equal(t, []uint64{3, 5}, targets(), "node 3 is being drained")
		return nil
	})
	require.NoError(t, err)
	h.PruneTargets(gone)
	require.Equal(t, []uint64{5}, targets())
	put(t, h, 3, "b", "2")
	require.Equal(t, map[string]string{"b": "2"}, drain(t, h, 3))
}

// A fallback issues no dot twice, although delivery and pruning remove its state for the key.
func TestDotsSurviveDelivery(t *testing.T) {
	h := open(t, storetest.NewMem(), 0)
	issued := map[vclock.Dot]bool{}
	for range 3 {
		for range 2 {
			issued[put(t, h, 3, "k", "v")] = true
			abandoned, err := h.Reserve(&core.ReserveRequest{Key: []byte("k"), HintFor: 3})
			require.NoError(t, err)
			issued[abandoned.Dot] = true
			drain(t, h, 3)
		}
		h.PruneTargets(func(uint64) bool { return true })
	}
	require.Len(t, issued, 3*2*2)
}

// Hints that cannot be delivered must not hold back the others, on their page or on later ones.
func TestDrainSkipsBlockedKeys(t *testing.T) {
	const keys, quarter = 4 * drainKeys, 1 << 62
	isBlocked := func(key []byte) bool { return ring.TokenOf(key).Hi&quarter != 0 } // two quarters of the ring
	h := open(t, storetest.NewMem(), 0)
	blocked := map[string]string{}
	for i := range keys {
		key := fmt.Sprint("k", i)
		put(t, h, 3, key, "v")
		if isBlocked([]byte(key)) {
			blocked[key] = "v"
		}
	}
	down, checks := errors.New("an owner is down"), 0
	check := func(_ uint64, key []byte) (uint64, error) {
		checks++
		if isBlocked(key) {
			return ring.TokenOf(key).Hi | (quarter - 1), down
		}
		return 0, nil
	}
	for _, want := range []int{keys - len(blocked), 0} {
		checks = 0
		sent, err := h.Drain(t.Context(), 3, router{check: check}, nil, func([]core.PageEntry) error { return nil })
		require.ErrorIs(t, err, down)
		require.Equal(t, want, sent)
	}
	require.Equal(t, 2, checks, "a retry must not read the blocked ranges")

	down = nil
	require.Equal(t, blocked, drainVia(t, h, 3, router{check: check}))
}

// The hints of a dropped namespace are never delivered, so nothing may wait for them.
func TestOrphansDoNotFailDrain(t *testing.T) {
	h, dropped := open(t, storetest.NewMem(), 0), false
	h.opts.IsOrphan = func([]byte) bool { return dropped }
	check := func(uint64, []byte) (uint64, error) { return 1<<64 - 1, errors.New("an owner is down") }
	put(t, h, 3, "k", "v")
	dropped = true
	require.Empty(t, drainVia(t, h, 3, router{check: check}))
	require.NoError(t, h.Scan(3, func([]byte) error { return errors.New("a hint is left") }))
}

func TestRefusedKeyDelaysOnlyItsHint(t *testing.T) {
	for _, refusal := range []error{core.ErrDamaged, core.ErrDiskFull} {
		h := open(t, storetest.NewMem(), 0)
		for i := range 2 * drainKeys {
			put(t, h, 3, fmt.Sprint(i), "v")
		}
		sent, err := h.Drain(t.Context(), 3, router{}, nil, func(page []core.PageEntry) error {
			if slices.ContainsFunc(page, func(k core.PageEntry) bool { return string(k.Key) == "7" }) {
				return refusal
			}
			return nil
		})
		require.ErrorIs(t, err, refusal)
		require.Equal(t, 2*drainKeys-1, sent)
		require.Equal(t, map[string]string{"7": "v"}, drain(t, h, 3))
	}
}

// An undecodable hint stays in the backlog, because only a drain would report it.
func TestReloadCountsUndecodableHint(t *testing.T) {
	store := storetest.NewMem()
	h := open(t, store, 0)
	put(t, h, 3, "k", "v")
	head := core.HeadKey(core.HintPrefix(3), ring.TokenOf([]byte("k")).Hi, []byte("k"))
	require.NoError(t, store.Apply([]core.Op{{Key: head, Value: []byte("garbage")}}, core.SyncLater))
	require.NoError(t, h.Reload(store))
	require.Len(t, h.Backlogs(), 1)
}
