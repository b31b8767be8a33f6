package engine_test

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// skewCase is a rule that at most one of two transactions may write. Each of them checks that the
// other has not, and then writes a key of its own.
type skewCase struct {
	name     string
	mayWrite func(tx *engine.Tx, other string) (bool, error)
	write    func(tx *engine.Tx, own string) error
}

// skewCases returns cases for a family that starts with the keys "on-a" and "on-b".
func skewCases() []skewCase {
	onCall := func(tx *engine.Tx, other string) (bool, error) { return tx.Has([]byte("on-" + other)) }
	bothOnCall := func(tx *engine.Tx, _ string) (bool, error) {
		kv := keyValues{}
		err := scanInto(kv, "", tx.NewIterator(engine.Prefix([]byte("on-"))))
		return len(kv) == 2, err
	}
	leave := func(tx *engine.Tx, own string) error { return tx.Delete([]byte("on-" + own)) }
	leaveByRange := func(tx *engine.Tx, own string) error { return tx.DeleteRange([]byte("on-"+own), []byte("on-"+own+"z")) }
	absent := func(tx *engine.Tx, other string) (bool, error) {
		has, err := tx.Has([]byte("room-" + other))
		return !has, err
	}
	empty := func(seek func(*engine.Iterator) bool) func(*engine.Tx, string) (bool, error) {
		return func(tx *engine.Tx, _ string) (bool, error) {
			it := tx.NewIterator(engine.Prefix([]byte("room-")))
			found := seek(it)
			return !found, it.Close()
		}
	}
	book := func(tx *engine.Tx, own string) error { return tx.Put([]byte("room-"+own), nil) }
	bookByMerge := func(tx *engine.Tx, own string) error { return tx.Merge([]byte("room-"+own), []byte("x")) }
	return []skewCase{
		{"present key", onCall, leave},
		{"present key and range deletion", onCall, leaveByRange},
		{"scan", bothOnCall, leave},
		{"scan and range deletion", bothOnCall, leaveByRange},
		{"absent key", absent, book},
		{"absent key and merge", absent, bookByMerge},
		{"phantom", empty((*engine.Iterator).First), book},
		{"phantom backward", empty((*engine.Iterator).Last), book},
		{"phantom merge", empty((*engine.Iterator).First), bookByMerge},
	}
}

func (c skewCase) run(tx *engine.Tx, own, other string) (wrote bool, err error) {
	if ok, err := c.mayWrite(tx, other); !ok || err != nil {
		return false, err
	}
	return true, c.write(tx, own)
}

func resetSkew(t *testing.T, f *engine.Family) {
	require.NoError(t, errors.Join(f.DeleteRange(nil, nil, nil), f.Put([]byte("on-a"), nil, nil), f.Put([]byte("on-b"), nil, nil)))
}

// TestWriteSkewIsRejected interleaves the two transactions. The second commit must fail, wherever
// the write of the first has moved by then.
func TestWriteSkewIsRejected(t *testing.T) {
	db := open(t, "db", small(vfs.NewMem()))
	defer db.Close()
	f, err := db.CreateFamily("lists", workloadOptions("lists"))
	require.NoError(t, err)
	for _, c := range skewCases() {
		for place, move := range map[string]func() error{
			"memtable": db.Sync, "L0": db.Flush, "last level": func() error { return db.Compact(nil, nil) },
		} {
			t.Run(c.name+" in "+place, func(t *testing.T) {
				resetSkew(t, f)
				a, b, unrelated := db.Begin().In(f), db.Begin().In(f), db.Begin()
				for tx, keys := range map[*engine.Tx][2]string{a: {"a", "b"}, b: {"b", "a"}} {
					wrote, err := c.run(tx, keys[0], keys[1])
					require.NoError(t, err)
					require.True(t, wrote)
				}
				require.NoError(t, errors.Join(second(c.mayWrite(unrelated, "a")), unrelated.Put([]byte("x"), nil)))
				require.NoError(t, a.Commit())
				require.NoError(t, move())
				var conflict *engine.ConflictError
				require.ErrorAs(t, b.Commit(), &conflict)
				require.ErrorIs(t, conflict, engine.ErrConflict)
				require.Equal(t, "lists", conflict.Family)
				require.NoError(t, unrelated.Commit(), "the same keys in another family")

				check := db.Begin().In(f)
				defer check.Rollback()
				if ok, err := c.mayWrite(check, "a"); ok || err != nil {
					t.Fatalf("the first write is not visible (error: %v)", err)
				}
			})
		}
	}
}

// TestWriteSkewUnderConcurrency races the two transactions, so that they also meet in the commit
// queue and during flushes. Exactly one of them must write.
func TestWriteSkewUnderConcurrency(t *testing.T) {
	mem := vfs.NewMem()
	mem.SetSyncHook(func(string, string) { runtime.Gosched() })
	db := open(t, "db", small(mem))
	defer db.Close()
	f, err := db.CreateFamily("lists", workloadOptions("lists"))
	require.NoError(t, err)
	for _, c := range skewCases() {
		for round := range testenv.Size(20, 200, 5000) {
			resetSkew(t, f)
			var g errgroup.Group
			var wrote [2]bool
			for i, keys := range [][2]string{{"a", "b"}, {"b", "a"}} {
				g.Go(func() error {
					return db.Update(func(tx *engine.Tx) (err error) {
						wrote[i], err = c.run(tx.In(f), keys[0], keys[1])
						runtime.Gosched()
						return err
					})
				})
			}
			if round%8 == 0 {
				g.Go(db.Flush)
			}
			require.NoError(t, g.Wait())
			require.NotEqual(t, wrote[0], wrote[1], "%s, round %d", c.name, round)
		}
	}
}

// TestUpdateUnderContention has many goroutines increment one key. No call may need more than the
// attempt in which it holds back the others.
func TestUpdateUnderContention(t *testing.T) {
	const writers = 32
	each := testenv.Size(20, 200, 2000)
	db := open(t, "db", small(vfs.NewMem()))
	defer db.Close()
	key := []byte("counter")
	var g errgroup.Group
	var retries atomic.Int64
	for range writers {
		g.Go(func() error {
			for range each {
				attempts := 0
				err := db.Update(func(tx *engine.Tx) error {
					attempts++
					defer runtime.Gosched()
					return errors.Join(addToNumber(tx, key, 1), tx.Put([]byte("filler"), make([]byte, 200)))
				})
				retries.Add(int64(attempts - 1))
				if err != nil || attempts > 3 {
					return fmt.Errorf("%d attempts, error %v", attempts, err)
				}
			}
			return nil
		})
	}
	require.NoError(t, g.Wait())
	n, err := numberAt(db.Get, key)
	require.NoError(t, err)
	require.EqualValues(t, writers*each, n)
	require.Zero(t, db.Metrics().Snapshots)
	t.Logf("%d updates needed %d retries", n, retries.Load())
}
