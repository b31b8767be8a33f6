package importer

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestBoltFile(t *testing.T) {
	dir := closedSource(t, "bbolt")
	path := filepath.Join(dir, "bolt.db")
	requireImport(t, path, filled())

	intact, pageSize := must(os.ReadFile(path)), os.Getpagesize()
	for name, edit := range map[string]func([]byte) []byte{
		"first meta page":  flip(40),
		"second meta page": flip(pageSize + 40),
		"truncated":        func(b []byte) []byte { return b[:4*pageSize] },
		"zeroed pages": func(b []byte) []byte {
			clear(b[2*pageSize:])
			return b
		},
		"key order": func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("key-031"), []byte("zzz-031")) },
	} {
		t.Run(name, func(t *testing.T) {
			check(os.WriteFile(path, edit(bytes.Clone(intact)), 0o600))
			requireRefusal(t, path, engine.ErrCorruption, "")
		})
	}

	check(os.WriteFile(filepath.Join(dir, "other.db"), intact, 0o600))
	requireRefusal(t, dir, engine.ErrInvalidArgument, "several bbolt files")
}

// bbolt trusts the numbers in its pages. Given these files, it skips pairs, returns wrong ones,
// loops forever, or faults in a goroutine where the fault cannot be recovered from.
func TestBoltPages(t *testing.T) {
	order, pageSize := binary.NativeEndian, os.Getpagesize()
	for _, noFreelist := range []bool{false, true} {
		path, want := filepath.Join(t.TempDir(), "bolt.db"), map[string]string{}
		db := must(bolt.Open(path, 0o600, &bolt.Options{NoFreelistSync: noFreelist}))
		check(db.Update(func(tx *bolt.Tx) error {
			b := must(tx.CreateBucket([]byte(defaultFamily)))
			for i := range pageSize / 10 {
				key := fmt.Sprintf("key-%04d", i)
				want[key] = "value"
				check(b.Put([]byte(key), []byte("value")))
			}
			return must(tx.CreateBucket([]byte("inline"))).Put([]byte("ik"), []byte("iv"))
		}))
		pageOfType := map[string]int{}
		check(db.Update(func(tx *bolt.Tx) error { // only a writer can inspect pages
			for id := int(tx.Size())/pageSize - 1; id > 1; id-- {
				pageOfType[must(tx.Page(id)).Type] = id * pageSize
			}
			return nil
		}))
		check(db.Close())
		to, _, err := tryImport(t, path, Options{})
		require.NoError(t, err)
		require.Equal(t, map[string]map[string]string{defaultFamily: want, "inline": {"ik": "iv"}}, contents(to))

		intact := must(os.ReadFile(path))
		leaf, branch := pageOfType["leaf"], pageOfType["branch"]
		inline := bytes.Index(intact, []byte("ikiv")) - 32
		for name, edit := range map[string]func(b []byte){
			"lower count":    func(b []byte) { order.PutUint16(b[leaf+10:], 3) },
			"zero count":     func(b []byte) { order.PutUint16(b[leaf+10:], 0) },
			"inline count":   func(b []byte) { order.PutUint16(b[inline+10:], 0) },
			"value size":     func(b []byte) { order.PutUint32(b[leaf+28:], 4) },
			"key position":   func(b []byte) { order.PutUint32(b[leaf+20:], 1<<28) },
			"overflow pages": func(b []byte) { order.PutUint32(b[leaf+12:], 1<<31) },
			"key order":      func(b []byte) { copy(b[bytes.Index(b, []byte("key-0001")):], "zzz") },
			"cycle":          func(b []byte) { order.PutUint64(b[branch+24:], uint64(branch/pageSize)) },
		} {
			t.Run(fmt.Sprint(name, "/", noFreelist), func(t *testing.T) {
				check(os.WriteFile(path, intact, 0o600))
				editFile(path, func(b []byte) []byte {
					edit(b)
					return b
				})
				requireRefusal(t, path, engine.ErrCorruption, "page")
			})
		}
	}
}

// The check of the pages must accept every file that bbolt writes.
func TestBoltRandomWrites(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(testenv.Size(2, 6, 60))) {
		rng, path := rand.New(rand.NewPCG(seed, 0)), filepath.Join(t.TempDir(), "bolt.db")
		db := must(bolt.Open(path, 0o600, &bolt.Options{NoSync: true, NoFreelistSync: seed%2 == 1, PageSize: 1024 << (seed % 3)}))
		for round := range 40 {
			check(db.Update(func(tx *bolt.Tx) error {
				b := must(tx.CreateBucketIfNotExists([]byte("top")))
				for range rng.IntN(3) {
					b = must(b.CreateBucketIfNotExists(fmt.Append(nil, "bucket", rng.IntN(2))))
				}
				for range 1 << rng.IntN(11) {
					key := fmt.Append(nil, rng.IntN(500))
					if rng.IntN(40) < round {
						check(b.Delete(key))
					} else {
						check(b.Put(key, bytes.Repeat([]byte("v"), rng.IntN(1<<rng.IntN(14)))))
					}
				}
				return nil
			}))
			require.NoError(t, db.View(checkBoltFile), "seed %d, round %d", seed, round)
		}
		check(db.View(func(tx *bolt.Tx) error { return tx.CopyFile(path+".copy", 0o600) }))
		check(db.Close())
		_, _, err := tryImport(t, path+".copy", Options{})
		require.NoError(t, err)
	}
}

func TestBoltBuckets(t *testing.T) {
	path := filepath.Join(t.TempDir(), "bolt.db")
	db := must(bolt.Open(path, 0o600, nil))
	check(db.Update(func(tx *bolt.Tx) error {
		create := func(parent func([]byte) (*bolt.Bucket, error), name string) *bolt.Bucket {
			b := must(parent([]byte(name)))
			check(b.Put([]byte("name"), []byte(name)))
			return b
		}
		a := create(tx.CreateBucket, "a")
		check(a.Put([]byte("nil"), nil))
		check(create(a.CreateBucket, "b").SetSequence(7))
		create(a.CreateBucket, "default")
		create(tx.CreateBucket, "a/b")
		create(tx.CreateBucket, "\x00\xff")
		create(tx.CreateBucket, ` "x" #]=\ `)
		must(tx.CreateBucket([]byte("empty")))
		return nil
	}))
	check(db.Close())
	to, result, err := tryImport(t, path, Options{})
	require.NoError(t, err)
	require.Equal(t, map[string]map[string]string{
		"default": {}, "empty": {}, "a": {"name": "a", "nil": ""}, "a/b": {"name": "b"}, "a/default": {"name": "default"},
		"a%2Fb": {"name": "a/b"}, "%00%FF": {"name": "\x00\xff"}, ` "x" #]=\ `: {"name": ` "x" #]=\ `},
	}, contents(to))
	require.Equal(t, []string{"the sequence number of a bucket was not imported: a/b is at 7"}, result.Warnings)
}

func TestEscapeBucketName(t *testing.T) {
	for name, want := range map[string]string{
		"users": "users", "größe 1": "größe 1", "a/b": "a%2Fb", "a%2Fb": "a%252Fb", "\x00\xff\n": "%00%FF%0A", "\u200b": "%E2%80%8B",
	} {
		require.Equal(t, want, escapeBucketName([]byte(name)))
		require.Equal(t, name, must(url.PathUnescape(want)))
	}
}
