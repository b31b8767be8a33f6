package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/crc64"
	"io/fs"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// memStore is a Store for one goroutine, or for concurrent readers.
type memStore map[string][]byte

func (memStore) String() string { return "memory" }

func (m memStore) Put(_ context.Context, name string, data []byte) error {
	m[name] = data
	return nil
}

func (m memStore) Get(_ context.Context, name string) ([]byte, error) {
	if b, ok := m[name]; ok {
		return b, nil
	}
	return nil, fs.ErrNotExist
}

func (m memStore) List(_ context.Context, dir string) (map[string]int64, error) {
	sizes := map[string]int64{}
	for name, data := range m {
		if strings.HasPrefix(name, dir+"/") {
			sizes[path.Base(name)] = int64(len(data))
		}
	}
	return sizes, nil
}

func (m memStore) Delete(_ context.Context, name string) error {
	delete(m, name)
	return nil
}

// addLayer returns the shard that holds content and builds on base. If stop is not negative, the
// export fails after that many pages.
func addLayer(t *testing.T, store Store, base [][]chunk, content map[string][]byte, stop int) shard {
	var entries []entry
	for key, value := range content {
		fingerprint := crc64.Checksum(fmt.Append(nil, key, value), crc64.MakeTable(crc64.ECMA))
		entries = append(entries, entryOf(&api.BackupRecord{Key: []byte(key), Siblings: []*api.BackupSibling{{Value: value}}, Fingerprint: fingerprint}))
	}
	slices.SortFunc(entries, exportOrder)
	partial := shard{Layers: base}
	c := shardCopier{store: store, chunkBytes: 150, stored: func(_ chunk, layers [][]chunk) error {
		partial.Layers = layers
		return nil
	}}
	c.export = func(q *api.ExportRequest, _ tally) (*api.ExportResponse, error) {
		if stop == 0 {
			return nil, errStoreFailed
		}
		stop--
		if len(entries) == 0 {
			return &api.ExportResponse{}, nil
		}
		e := entries[0]
		entries = entries[1:]
		page := &api.ExportResponse{Next: e.token[:], After: e.Key}
		if i := slices.Index(q.Known, e.Fingerprint); i >= 0 {
			page.Unchanged = append(make([]bool, i), true)
			page.UnchangedChecksum = crc32.ChecksumIEEE(e.Key)
		} else {
			page.Records = []*api.BackupRecord{e.BackupRecord}
		}
		return page, nil
	}
	s, err := c.copy(t.Context(), base)
	if errors.Is(err, errStoreFailed) {
		return partial
	}
	require.NoError(t, err)
	return s
}

func contentOf(t *testing.T, store Store, s shard) map[string][]byte {
	content := map[string][]byte{}
	r, err := readShard(t.Context(), store, exportOrder, s.Layers, nil)
	for ; err == nil && r.at.valid(); err = r.advance(t.Context()) {
		require.NotContains(t, content, string(r.at.Key))
		content[string(r.at.Key)] = r.at.Siblings[0].Value
	}
	require.NoError(t, err)
	return content
}

// TestLayers changes a map at random and backs it up after each change, with interruptions.
func TestLayers(t *testing.T) {
	rng, store := rand.New(rand.NewPCG(1, 2)), memStore{}
	content, last, mostLayers := map[string][]byte{}, shard{}, 0
	for round := range 300 {
		for range rng.IntN(1 << rng.IntN(7)) {
			key := fmt.Sprint(rng.IntN(60))
			if rng.IntN(3) == 0 {
				delete(content, key)
			} else {
				content[key] = fmt.Appendf(nil, "%050d", round)
			}
		}
		if round%100 == 99 {
			clear(content)
		}
		if rng.IntN(4) == 0 {
			last = addLayer(t, store, last.Layers, content, rng.IntN(40))
			continue
		}
		last = addLayer(t, store, last.Layers, content, -1)
		require.Equal(t, content, contentOf(t, store, last), "round %d", round)
		require.EqualValues(t, len(content), last.Keys)
		require.LessOrEqual(t, layerBytes(last.Layers), maxSpaceFactor*last.Bytes)
		if len(last.Layers) < maxLayers && len(content) > 0 {
			require.Equal(t, last, addLayer(t, store, last.Layers, content, -1), "an unchanged shard gets no layer")
		}
		mostLayers = max(mostLayers, len(last.Layers))
	}
	require.Equal(t, maxLayers, mostLayers)
}

func TestCollidingFingerprints(t *testing.T) {
	store := memStore{}
	base := addLayer(t, store, nil, map[string][]byte{"deleted": {1}}, -1)
	c := shardCopier{store: store, export: func(*api.ExportRequest, tally) (*api.ExportResponse, error) {
		return &api.ExportResponse{Unchanged: []bool{true}, UnchangedChecksum: crc32.ChecksumIEEE([]byte("new"))}, nil
	}}
	_, err := c.copy(t.Context(), base.Layers)
	require.ErrorIs(t, err, ErrDamaged)
}

// TestDamage changes and removes each object of a backup in turn.
func TestDamage(t *testing.T) {
	ctx, intact := t.Context(), memStore{}
	m := &manifest{Format: formatVersion, ID: "1", State: Complete, ClusterID: "c"}
	m.Shards[3] = addLayer(t, intact, nil, map[string][]byte{"a": {1}, "b": {2}}, -1)
	require.NoError(t, m.save(ctx, intact))
	_, err := Verify(ctx, intact, "", Options{})
	require.NoError(t, err)
	for name, data := range intact {
		store := maps.Clone(intact)
		for i := range data {
			for _, store[name] = range [][]byte{data[:i], slices.Concat(data[:i], []byte{data[i] ^ 1}, data[i+1:])} {
				list, err := Verify(ctx, store, "", Options{})
				require.ErrorIs(t, err, ErrDamaged, "byte %d of %s", i, name)
				require.Contains(t, list[0].Problems[0], name)
			}
		}
		delete(store, name)
		_, err := Verify(ctx, store, "", Options{})
		require.Error(t, err, name)
	}
}

func TestChoose(t *testing.T) {
	ctx, store := t.Context(), memStore{}
	add := func(id, cluster string, state State, format int) {
		require.NoError(t, (&manifest{Format: format, ID: id, State: state, ClusterID: cluster}).save(ctx, store))
	}
	chosen := func(id string) string {
		m, err := choose(ctx, store, nil, id)
		if err != nil {
			return err.Error()
		}
		return m.ID
	}
	require.Contains(t, chosen(""), "has no backups")
	add("1", "a", Incomplete, 1)
	require.Contains(t, chosen(""), "backup 1 in memory is incomplete")
	add("1", "a", Complete, 1)
	add("2", "a", Complete, 1)
	add("3", "a", Incomplete, 1)
	require.Equal(t, "2", chosen(""))
	require.Equal(t, "1", chosen("1"))
	require.Contains(t, chosen("3"), "is incomplete")
	require.Contains(t, chosen("../4"), "has no backup")

	store["manifests/3.json"] = bytes.Clone(store["manifests/3.partial"])
	require.Contains(t, chosen(""), "holds the incomplete backup 3", "no older backup replaces a damaged one")
	add("4", "b", Complete, 1)
	require.Contains(t, chosen(""), "select one with --id")
	add("5", "b", Complete, encryptedFormat+1)
	require.Contains(t, chosen("5"), "use a newer kvctl")
}
