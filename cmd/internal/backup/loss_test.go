package backup

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

// TestSkippedChunks leaves random chunks out of a shard with several layers. Each key must be right
// or lie in a reported range, and no overwritten or deleted value may come back.
func TestSkippedChunks(t *testing.T) {
	ctx, rng, store := t.Context(), rand.New(rand.NewPCG(3, 4)), memStore{}
	var keys []string
	for i := 0; len(keys) < 80; i++ {
		if key := fmt.Sprint(i); entryOf(&api.BackupRecord{Key: []byte(key)}).token[0] < 256/shardCount {
			keys = append(keys, key)
		}
	}
	content, s, lost, restored := map[string][]byte{}, shard{}, 0, 0
	for round := range 500 {
		for range 1 + rng.IntN(40) {
			key := keys[rng.IntN(len(keys))]
			if rng.IntN(3) == 0 {
				delete(content, key)
			} else {
				content[key] = fmt.Append(nil, round)
			}
		}
		s = addLayer(t, store, s.Layers, content, -1)
		chunks, skip := slices.Concat(s.Layers...), map[chunk]bool{}
		for range 1 + rng.IntN(3) {
			skip[chunks[rng.IntN(len(chunks))]] = true
		}
		m := &manifest{Format: formatVersion, Shards: [shardCount]shard{s}}
		loss, err := measureLoss(ctx, store, m, skip)
		require.NoError(t, err)

		missing := maps.Clone(content)
		r, err := readShard(ctx, store, exportOrder, s.Layers, skip)
		for ; err == nil && r.at.valid(); err = r.advance(ctx) {
			require.Equal(t, missing[string(r.at.Key)], r.at.Siblings[0].Value, "round %d", round)
			delete(missing, string(r.at.Key))
			restored++
		}
		require.NoError(t, err)
		require.EqualValues(t, len(missing), loss.Keys)
		for key := range missing {
			token := tokenOr(entryOf(&api.BackupRecord{Key: []byte(key)}), 0)
			require.True(t, slices.ContainsFunc(loss.Ranges, func(r LostRange) bool { return r.First <= token && token <= r.Last }))
		}
		lost += len(missing)
	}
	require.Greater(t, restored, lost)
}

// TestRestoreDamagedBackup loses one chunk, and interrupts the restore of the others.
func TestRestoreDamagedBackup(t *testing.T) {
	t.Parallel()
	ctx, store, old, c := t.Context(), Dir(t.TempDir()), newTestCluster(t, 1), newTestCluster(t, 1)
	old.putKeys(300, "v")
	old.backUp(store)
	files := chunkFiles(t, store)
	m, err := choose(ctx, store, nil, "")
	require.NoError(t, err)
	require.NoError(t, os.Remove(store.path(m.chunks()[0].name()))) // in the first shard
	require.ErrorIs(t, c.restore(store, ""), ErrDamaged)
	require.FileExists(t, store.path(m.chunks()[0].damageMark()), "later backups must not reuse the chunk")

	o := patient
	o.AcceptLoss = true
	_, err = Restore(ctx, c.client(""), failAfter(store, len(files)+16), "", o)
	require.ErrorContains(t, err, "is not finished")
	require.ErrorIs(t, c.restore(store, ""), ErrDamaged, "a resumed restore must not hide the loss")
	result, err := Restore(ctx, c.client(""), store, "", o)
	require.NoError(t, err)
	require.Len(t, result.Lost.Ranges, 1)
	want, r := old.dump(""), result.Lost.Ranges[0]
	for key := range want {
		if token := tokenOr(entryOf(&api.BackupRecord{Key: []byte(key)}), 0); r.First <= token && token <= r.Last {
			delete(want, key)
		}
	}
	require.Equal(t, want, c.dump(""))
	require.EqualValues(t, 300-len(want), result.Lost.Keys)
	require.EqualValues(t, len(want), result.RestoredKeys)
}

func TestUnreadableChunkIsDamaged(t *testing.T) {
	_, err := chunk{}.read(t.Context(), &hookedStore{before: func(string) error { return syscall.EIO }})
	require.ErrorIs(t, err, ErrDamaged)
}
