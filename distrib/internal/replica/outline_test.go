package replica

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

func begin(t *rapid.T, s core.Store, node uint64) *Replica {
	births, err := NextIncarnation(s, 0)
	require.NoError(t, err)
	return New(Options{Store: s, Prefix: core.DataPrefix(), Node: node, ActorEpochs: births})
}

// TestOutlineHasNoPointers: a map keeps longer elements behind pointers.
func TestOutlineHasNoPointers(t *testing.T) {
	require.LessOrEqual(t, unsafe.Sizeof(outline{}), uintptr(128))
}

// alike has both replicas do something, of which reads has forgotten what it knew of the key, and returns what came of it.
func alike(t *rapid.T, key []byte, sketches, reads *Replica, what string, do func(*Replica) (any, error)) any {
	reads.knownOf(key).forget(key)
	got, err := do(sketches)
	want, wantErr := do(reads)
	require.Equal(t, fmt.Sprint(wantErr), fmt.Sprint(err), what)
	require.Equal(t, want, got, what)
	return got
}

func digest(key []byte) func(*Replica) (any, error) {
	return func(r *Replica) (any, error) {
		dots, linearizable, err := r.Digest(key)
		return fmt.Sprint(dots, linearizable), err
	}
}

// TestOutline: whatever comes to a register, a replica that knows outlines holds and answers the same as one that reads all from its store.
func TestOutline(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key, runs := []byte("k"), uint64(0)
		sketches, reads := begin(t, storetest.NewMem(), 1), begin(t, storetest.NewMem(), 1)
		both := func(what string, do func(*Replica) (any, error)) any { return alike(t, key, sketches, reads, what, do) }
		value, at := register.Value{}, ballot(1, 0)
		for i := range rapid.IntRange(1, 30).Draw(t, "steps") {
			at.Time++
			data := bytes.Repeat([]byte{byte(i)}, rapid.SampledFrom([]int{0, 1, 100, core.MaxInlineBytes, core.MaxInlineBytes + 1}).Draw(t, "bytes"))
			write := distrib.Value{Data: data}
			if rapid.IntRange(0, 9).Draw(t, "deletes") == 0 {
				write = distrib.Value{Deleted: true}
			}
			switch rapid.SampledFrom([]string{"change", "change", "change", "change without it", "change without it", "ask", "stray", "other"}).Draw(t, "what") {
			case "change", "change without it":
				if value.ActorEpoch == 0 {
					value = register.Promote(at)
				}
				before := value
				value, _, _ = register.Apply(value, at.Time, []register.Operation{{ID: distrib.OpID{byte(i + 1)}, Kind: register.Put, Value: write}})
				decision := register.Decision{Key: key, Ballot: at, Record: value.Record}
				if rapid.Bool().Draw(t, "asked") {
					decision.Record = nil
					q := &register.Request{Kind: register.Accept, Ballot: at, Next: at.Next(), Value: value}
					both("accept", func(r *Replica) (any, error) { reply, _, err := r.Step(key, 1, 0, q); return reply, err })
				}
				if rapid.IntRange(0, 9).Draw(t, "undecided") == 0 {
					value = before
					continue
				}
				both("learn", func(r *Replica) (any, error) { return r.Learn([]register.Decision{decision}) })
			case "ask":
				q := &register.Request{Kind: register.Query, Ballot: at}
				both("ask", func(r *Replica) (any, error) { reply, _, err := r.Step(key, 1, 0, q); return reply, err })
			case "stray":
				runs++
				w, err := begin(t, storetest.NewMem(), 1+runs).Put(key, Write{Op: distrib.OpID{9, byte(i)}, Value: write})
				require.NoError(t, err)
				both("merge", func(r *Replica) (any, error) { return r.Merge(key, core.Record{w.Sibling}, core.SyncLater) })
			case "other":
				other := at
				other.Node = 8
				q := &register.Request{Kind: register.Prepare, Ballot: other, Have: at}
				both("prepare", func(r *Replica) (any, error) { reply, _, err := r.Step(key, 1, 0, q); return reply, err })
			}
			both("digest", digest(key))
			both("hold", func(r *Replica) (any, error) { h, err := r.Get(key); return h, errors.Unwrap(err) })
			require.Equal(t, reads.SizeDelta(), sketches.SizeDelta())
		}
	})
}

// TestOutlineOfWrites: whatever is written without a register, with whatever context and however often, a replica that knows outlines holds and
// answers the same as one that reads all from its store.
func TestOutlineOfWrites(t *testing.T) {
	hits := 0
	rapid.Check(t, func(t *rapid.T) {
		key := []byte("k")
		sketches, reads := begin(t, storetest.NewMem(), 1), begin(t, storetest.NewMem(), 1)
		other := begin(t, storetest.NewMem(), 2)
		both := func(what string, do func(*Replica) (any, error)) any { return alike(t, key, sketches, reads, what, do) }
		contexts, sent := []vclock.CausalContext{{}}, []core.Record{}
		var last Write
		for i := range rapid.IntRange(1, 40).Draw(t, "steps") {
			data := bytes.Repeat([]byte{byte(i + 1)}, rapid.SampledFrom([]int{0, 1, 100, 100, 100, core.MaxInlineBytes, core.MaxInlineBytes + 1}).Draw(t, "bytes"))
			at := len(contexts) - 1 - rapid.SampledFrom([]int{0, 0, 0, 0, 1, 2}).Draw(t, "seen")
			p := Write{Op: distrib.OpID{byte(i + 1)}, Past: contexts[max(0, at)], Value: distrib.Value{Data: data}, Retried: rapid.IntRange(0, 9).Draw(t, "retried") == 0}
			put := func(r *Replica) (any, error) { w, err := r.Put(key, p); return w, errors.Unwrap(err) }
			if o, ok := sketches.knownOf(key).outline(key); ok && o.givesWay(p.Op, p.Past) {
				hits++
			}
			switch rapid.SampledFrom([]string{"put", "put", "put", "elsewhere", "elsewhere", "late", "again", "again, having read"}).Draw(t, "what") {
			case "put":
				both("put", put)
				last = p
			case "again":
				p = last
				both("put again", put)
			case "again, having read":
				p.Op = last.Op
				both("put again", put)
			case "elsewhere":
				w, err := other.Put(key, p)
				if err == nil {
					sent = append(sent, core.Record{w.Sibling})
					both("merge", func(r *Replica) (any, error) { return r.Merge(key, core.Record{w.Sibling}, core.SyncLater) })
				}
			case "late":
				if len(sent) > 0 {
					late := rapid.SampledFrom(sent).Draw(t, "which")
					both("merge late", func(r *Replica) (any, error) { return r.Merge(key, late, core.SyncLater) })
				}
			}
			both("digest", digest(key))
			held := both("hold", func(r *Replica) (any, error) { return r.Get(key) }).(GetResult)
			contexts = append(contexts, vclock.Context(held.Record))
			require.Equal(t, reads.SizeDelta(), sketches.SizeDelta())
		}
	})
	require.Positive(t, hits)
}

// The table tells the last outline of a key and no other. It loses none until it is full.
func TestOutlinesTable(t *testing.T) {
	for _, keys := range []int{placesMax / 4 * 3, 2 * placesMax} {
		rng := rand.New(rand.NewPCG(1, 1))
		var table outlines
		want := map[keyHash]int{}
		for i := 1; i < 50_000; i++ {
			n := uint64(rng.IntN(keys))
			key := keyHash{n / 3 * 7, n + 1} // three want each place
			if o, ok := table.get(key); ok || keys < placesMax {
				require.Equal(t, want[key], o.bytes)
			}
			if rng.IntN(4) == 0 {
				table.forget(key)
				delete(want, key)
			} else {
				table.set(key, outline{bytes: i})
				want[key] = i
			}
		}
		require.Len(t, table.places, placesMax)
	}
}
