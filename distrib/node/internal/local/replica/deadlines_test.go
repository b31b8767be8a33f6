package replica

import (
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
)

var firstDeadline, endDeadline = []byte{byte(core.SpaceDeadline)}, []byte{byte(core.SpaceDeadline) + 1}

// checkIndex requires that each record and each register has its entry. It returns the others.
func checkIndex(t *testing.T, r *Replica) (stale map[string]bool) {
	t.Helper()
	index := map[string]bool{}
	require.NoError(t, r.store.Scan([]byte{byte(core.SpaceDeadline), 1}, endDeadline, func(key, _ []byte) error {
		index[string(key)] = true
		return nil
	}))
	stale = maps.Clone(index)
	check := func(prefix, key []byte, d deadline) error {
		entry := string(d.storeKey(prefix, key))
		delete(stale, entry)
		if d != (deadline{}) && !index[entry] {
			return fmt.Errorf("the index lacks %q", entry)
		}
		return nil
	}
	require.NoError(t, r.Scan(0, math.MaxUint64, func(key []byte, h core.Head) error { return check(r.opts.Prefix, key, deadlineOfHead(&h)) }))
	registers, err := r.Keys(&core.KeysRequest{Last: math.MaxUint64, Content: core.ListRegisters, Limit: math.MaxInt})
	require.NoError(t, err)
	for _, k := range registers.Entries {
		s, err := register.DecodeState(k.Register)
		require.NoError(t, err)
		require.NoError(t, check(core.RegisterPrefix(), k.Key, deadlineOfRegister(k.Key, &s)))
	}
	return stale
}

// mergePage merges a page that often has a key twice.
func (f *digestFuzzer) mergePage() error {
	var page []core.PageEntry
	for range 6 {
		key := f.key([]string{"k", "r"}[f.rng.IntN(2)])
		page = append(page, core.PageEntry{Key: key, Record: f.foreign(key)})
	}
	_, err := f.r.Copier.MergePage(page)
	return err
}

func (f *digestFuzzer) adopt() error {
	f.clock += 10
	key, at := f.key("r"), ballot(1, f.clock)
	state := register.State{Promised: at, Accepted: at, Value: firstValue(f.foreign(key))}
	return f.r.Copier.AdoptPage([]core.PageEntry{{Key: key, Register: register.AppendState(nil, &state)}})
}

func (f *digestFuzzer) dropExpired() error {
	err := f.r.Reclaimer.DropExpired(Drop{Now: f.rng.Int64N(maxFuzzedExpiry), Pace: noPace})
	return err
}

func TestIndexHasEveryDeadline(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			f := &digestFuzzer{t: t, rng: rand.New(rand.NewPCG(seed, 2)), store: &hookedStore{Mem: storetest.NewMem()}}
			f.r = startWithDigests(t, f.store, 200)
			require.NoError(t, f.r.Deadlines.Build(noPace))
			operations := []func() error{
				f.write, f.write, f.propose, f.propose, f.propose, f.learnMany, f.mergePage, f.adopt, f.dropExpired, f.crash,
				func() error { return f.r.DeleteRange(f.tokens()) },
				func() error {
					reapRound(t, []*Replica{f.r}, f.rng.Int64N(maxFuzzedExpiry), func() {})
					return nil
				},
			}
			for range 200 {
				require.NoError(t, operations[f.rng.IntN(len(operations))]())
				checkIndex(t, f.r)
			}
			_, err := f.r.Reaper.MarkDead(math.MaxInt64, noPace, func([]byte) {})
			require.NoError(t, err)
			require.Empty(t, checkIndex(t, f.r), "reading the index must delete its stale entries")
		})
	}
}

// readCounter counts the bytes that are read from a store.
type readCounter struct {
	core.Store
	bytes int
}

func (s *readCounter) Get(key []byte) ([]byte, error) {
	value, err := s.Store.Get(key)
	s.bytes += len(key) + len(value)
	return value, err
}

func (s *readCounter) Scan(lower, upper []byte, visit func(key, value []byte) error) error {
	return s.Store.Scan(lower, upper, func(key, value []byte) error {
		s.bytes += len(key) + len(value)
		return visit(key, value)
	})
}

// putDead stores n tombstones.
func putDead(t *testing.T, r *Replica, n int) {
	t.Helper()
	for i := range n {
		_, err := r.put(fmt.Append(nil, "dead", i), write{Value: distrib.Value{Deleted: true}})
		require.NoError(t, err)
	}
}

func TestMarkingReadsNoLiveData(t *testing.T) {
	const dead = 2*duePageKeys + 1
	s := &readCounter{Store: storetest.NewMem()}
	r := start(t, s, 1)
	require.NoError(t, r.Deadlines.Build(noPace))
	putDead(t, r, dead)
	mustStep(t, r, "promised", register.Request{Kind: register.Prepare, Ballot: ballot(1, 1)})
	bytesToMark := func() int {
		s.bytes = 0
		found, err := r.Reaper.MarkDead(100, noPace, func([]byte) {})
		require.NoError(t, err)
		require.Equal(t, dead+1, found.Count)
		require.NoError(t, r.Reaper.MarkRegisters(ring.Floor{Epoch: 2, Time: 100 << 16}, noPace))
		return s.bytes
	}
	want := bytesToMark()
	for i := range 20 {
		decide(t, r, fmt.Sprint("register", i), ballot(1, 1), []byte("v"))
		_, err := r.put(fmt.Append(nil, "live", i), write{Value: distrib.Value{Data: []byte("v"), Expires: int64(i % 2 * 101)}})
		require.NoError(t, err)
	}
	require.Equal(t, want, bytesToMark())
}

func TestDiscardedIndexIsRebuilt(t *testing.T) {
	const dead = 20
	s := storetest.NewMem()
	r := start(t, s, 1)
	putDead(t, r, dead)
	mustStep(t, r, "promised", register.Request{Kind: register.Prepare, Ballot: ballot(1, 1)})
	discard := func() { require.NoError(t, s.DeleteRange(firstDeadline, endDeadline, core.SyncLater)) } // as a quarantine does
	// halfway returns a pace function that calls do in the middle of a pass over the dead records.
	halfway := func(do func()) func(int) error {
		calls := 0
		return func(int) error {
			calls++
			if calls == dead/2 {
				do()
			}
			return nil
		}
	}
	markDead := func(pace func(int) error) error {
		found, err := r.Reaper.MarkDead(100, pace, func([]byte) {})
		require.True(t, err != nil || found.Count == dead+1, "found %d", found.Count)
		return err
	}
	discard()
	require.NoError(t, markDead(noPace))
	require.ErrorIs(t, markDead(halfway(discard)), errIndexDiscarded, "during a read of the index")
	require.ErrorIs(t, markDead(halfway(discard)), errIndexDiscarded, "during a build")
	require.NoError(t, r.Deadlines.Build(halfway(discard)))
	require.NoError(t, markDead(noPace), "the last build does not count")
	require.ErrorIs(t, markDead(halfway(func() {
		discard()
		require.NoError(t, r.Deadlines.Build(noPace))
	})), errIndexDiscarded, "a later build does not help a read that has begun")

	discard()
	require.NoError(t, r.Deadlines.Build(halfway(func() {
		require.ErrorIs(t, markDead(noPace), errIndexDiscarded)
		require.ErrorIs(t, r.Reaper.MarkRegisters(ring.Floor{}, noPace), errIndexDiscarded)
	})))
	require.Empty(t, checkIndex(t, r))
	require.NoError(t, markDead(noPace))
}
