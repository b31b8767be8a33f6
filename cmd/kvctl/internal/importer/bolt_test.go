package importer

import (
	"bytes"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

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

func TestEscapeBucketName(t *testing.T) {
	for name, want := range map[string]string{
		"users": "users", "größe 1": "größe 1", "a/b": "a%2Fb", "a%2Fb": "a%252Fb", "\x00\xff\n": "%00%FF%0A", "\u200b": "%E2%80%8B",
	} {
		require.Equal(t, want, escapeBucketName([]byte(name)))
		require.Equal(t, name, must(url.PathUnescape(want)))
	}
}
