package importer

import (
	"bytes"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	bolt "go.etcd.io/bbolt"

	"github.com/cambiumdb/cambium/engine"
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
		"zeroed pages":     func(b []byte) []byte { clear(b[2*pageSize:]); return b },
		"key order":        func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("key-031"), []byte("zzz-031")) },
	} {
		t.Run(name, func(t *testing.T) {
			check(os.WriteFile(path, edit(bytes.Clone(intact)), 0o600))
			requireRefusal(t, path, engine.ErrCorruption, "")
		})
	}

	check(os.WriteFile(filepath.Join(dir, "other.db"), intact, 0o600))
	requireRefusal(t, dir, engine.ErrInvalidArgument, "several bbolt files")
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
