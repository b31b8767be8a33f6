package backup

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/collection"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

type frozenBackup struct {
	ID          string
	Contents    []string
	LockVersion uint64
	Secrets     []string // if there are any, the backup is encrypted and in the subdirectory encrypted
}

func (b frozenBackup) store(dir string) Store {
	if len(b.Secrets) > 0 {
		return Dir(filepath.Join(dir, "encrypted"))
	}
	return Dir(dir)
}

// TestFrozenBackups restores a full and an incremental backup of every release, and an encrypted
// one of the releases after 0.3.0.
func TestFrozenBackups(t *testing.T) {
	t.Parallel()
	testenv.FrozenDir(t, "backup", writeFrozenBackups, func(t *testing.T, dir string, backups []frozenBackup) {
		for _, want := range backups {
			c := newTestCluster(t, 1)
			_, err := Restore(t.Context(), c.client(""), want.store(dir), want.ID, withKeys(t, want.Secrets...))
			require.NoError(t, err)
			require.Equal(t, want.Contents, c.describe())
			lost, err := c.client("locks").PutIfAbsent(t.Context(), []byte("lock"), nil, client.SwapOptions{})
			require.NoError(t, err)
			require.False(t, lost.Swapped)
			require.Greater(t, lost.Version, want.LockVersion)
		}
	})
}

func writeFrozenBackups(t *testing.T, dir string) []frozenBackup {
	ctx, c := t.Context(), newTestCluster(t, 1)
	must := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	for _, n := range []*api.Namespace{{Name: "last", Resolver: "last-write-wins"}, {Name: "locks", Promote: "always"}, {Name: "ordered", Ordered: true}} {
		must(api.NewClusterClient(c.conn("n1")).CreateNamespace(ctx, n))
		c.fill(n.Name, "p/a", "p/b")
	}
	// A partition is in one shard. With enough unchanged keys, the second backup adds a layer.
	for i := range 20 {
		c.fill("ordered", fmt.Sprint("p/", i))
	}
	kv, absent := c.client(""), c.get("n1", "siblings")
	c.put("n1", "siblings", "a", absent)
	c.put("n1", "siblings", "b", absent)
	must(kv.Delete(ctx, []byte("siblings"), client.DeleteOptions{Context: absent.Context}))
	hash, err := collection.Encode(distrib.TypeHash, []collection.Member{{Name: []byte("field"), Value: []byte("v")}})
	require.NoError(t, err)
	must(kv.Put(ctx, []byte("hash"), hash, client.PutOptions{Type: distrib.TypeHash}))
	must(kv.Put(ctx, []byte("ttl"), nil, client.PutOptions{Expires: time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)}))
	lock, err := c.client("locks").PutIfAbsent(ctx, []byte("lock"), []byte("holder"), client.SwapOptions{})
	require.NoError(t, err)
	backUp := func(secrets ...string) frozenBackup {
		b := frozenBackup{Contents: c.describe(), LockVersion: lock.Version, Secrets: secrets}
		info, err := Create(ctx, kv, b.store(dir), withKeys(t, secrets...))
		require.NoError(t, err)
		b.ID = info.ID
		return b
	}
	full := backUp()

	must(c.client("ordered").Put(ctx, []byte("p/a"), []byte("changed"), client.PutOptions{}))
	must(c.client("ordered").Delete(ctx, []byte("p/b"), client.DeleteOptions{}))
	return []frozenBackup{full, backUp(), backUp(newSecret(t))}
}

// describe returns a line for each namespace and each sibling.
func (c *testCluster) describe() (lines []string) {
	for _, n := range append(c.status("n1").Ring.Namespaces, &api.Namespace{}) {
		lines = append(lines, fmt.Sprintf("%s: resolver=%s promote=%s ordered=%t", n.Name, n.Resolver, n.Promote, n.Ordered))
		for key, siblings := range c.dump(n.Name) {
			for _, s := range siblings {
				v := s.Value
				lines = append(lines, fmt.Sprintf("%s:%s value=%s deleted=%t time=%d expires=%d op=%x",
					n.Name, key, v.Data, v.Deleted, v.Time, v.Expires, s.Op[:]))
				if v.Type != distrib.TypeString {
					lines[len(lines)-1] += " type=" + v.Type.String()
				}
			}
		}
	}
	slices.Sort(lines)
	return lines
}
