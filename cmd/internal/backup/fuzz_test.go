package backup

import (
	"encoding/json"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/base/zstd"
)

// FuzzObjects reads arbitrary bytes as a manifest, a chunk and an index, all with valid checksums.
func FuzzObjects(f *testing.F) {
	seed, err := proto.Marshal(&api.BackupChunk{Records: []*api.BackupRecord{
		{Key: []byte("a"), Siblings: []*api.BackupSibling{{Number: 1}}}, {Key: []byte("b"), Fingerprint: 1, IndexedBytes: 2},
	}})
	require.NoError(f, err)
	f.Add(seed)
	f.Add([]byte(`{"format":3,"id":"1","state":"complete","shards":[{"layers":[[{"sha256":"a","bytes":1,"index":{"sha256":"b"}}]]}]}`))
	f.Add([]byte(`{"format":3,"id":"1","state":"complete","shards":[{"layers":[[{"sha256":"../../a"}]]}]}`))
	f.Add([]byte(`{"format":3,"id":"1","state":"complete","shards":[{"layers":[[{"sha256":"a","index":{"sha256":".."}}]]}]}`))
	f.Add([]byte(`{"format":4,"age":"YWdlLWVuY3J5cHRpb24ub3JnL3YxCg==","hmac":""}`))
	keys, err := ParseKeyring(strings.NewReader(newSecret(f)))
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, b []byte) {
		stored, err := zstd.Compress(nil, b, 0, nil)
		require.NoError(t, err)
		o := object{hashOf(stored), int64(len(stored)), int64(len(b))}
		c := chunk{object: o, Index: o}
		file, _ := json.Marshal(manifestFile{hashOf(b), b}) // nil unless b is JSON
		store := memStore{c.name(): stored, c.index().name(): stored, manifestRef{"1", true}.name(): file}
		_, _ = Verify(t.Context(), store, "", Options{}) // must not panic
		_, _ = Verify(t.Context(), store, "", Options{Keyring: keys})
		for name := range store {
			require.Equal(t, path.Clean(name), name)
			require.Equal(t, 1, strings.Count(name, "/"), "%s is outside the location's directories", name)
		}

		var totals shard
		r, err := readShard(t.Context(), store, exportOrder, [][]chunk{{c}, {c.index()}}, nil)
		for ; err == nil && r.at.valid(); err = r.advance(t.Context()) {
			totals.count(r.at.BackupRecord)
		}
		if err != nil {
			require.ErrorIs(t, err, ErrDamaged)
		}
	})
}
