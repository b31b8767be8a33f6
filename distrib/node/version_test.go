package node

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
)

// listing describes every file under dir, with its size and modification time.
func listing(t *testing.T, dir string) (files []string) {
	require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			files = append(files, fmt.Sprint(path, info.Size(), info.ModTime()))
		}
		return err
	}))
	return files
}

func TestVersions(t *testing.T) {
	t.Parallel()
	own := version.Supported()
	later := version.Window{Min: own.Max + 1, Max: own.Max + 2}
	c := newTestCluster(t, 1)
	n := c.nodes["n1"]

	for _, versions := range []string{"", later.String()} {
		_, err := membershipServer{n.server, n}.Hello(t.Context(), &api.HelloRequest{Self: &api.Member{Name: "n2"}, Versions: versions})
		require.Equal(t, codes.OutOfRange, status.Code(err), versions)
	}
	c.stop("n1")

	dir := filepath.Join(c.dir, "n1")
	versionFile, cacheFile := filepath.Join(dir, "VERSION"), filepath.Join(dir, "topology")
	written := func(v uint32) string { return fmt.Sprint(v) + strings.Repeat("\n", int(v)) }
	laterCache := fmt.Sprintf(`{"Topology":{"Version":%d,"Members":"in another form"}}`, later.Min)
	for _, test := range []struct{ file, content, want string }{
		{versionFile, written(later.Min), "run a later release"},
		{versionFile, fmt.Sprint(later.Min) + written(own.Max)[2:], ""}, // damaged
		{versionFile, "54\n", ""},                                       // damaged, and from release 0.3.0
		{versionFile, fmt.Sprintln(own.Min - 1), ""},                    // the cached topology shows that this is outdated
		{versionFile, "garbage", ""},
		{cacheFile, fmt.Sprintf("%08x\n%s", crc32.Checksum([]byte(laterCache), crc32.MakeTable(crc32.Castagnoli)), laterCache), "run a later release"},
	} {
		original, err := os.ReadFile(test.file)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(test.file, []byte(test.content), 0o600))
		if test.want == "" {
			require.NoError(t, (&Node{cfg: c.config("n1")}).checkDirectory(t.Context()))
		} else {
			before := listing(t, dir)
			_, err = c.tryStart(c.config("n1"))
			require.ErrorIs(t, err, version.ErrIncompatible)
			require.ErrorContains(t, err, test.want)
			require.Equal(t, before, listing(t, dir))
		}
		require.NoError(t, os.WriteFile(test.file, original, 0o600))
	}

	require.NoError(t, os.Remove(versionFile))
	n = c.start("n1")
	b, err := os.ReadFile(versionFile)
	require.NoError(t, err)
	require.Equal(t, written(own.Max), string(b))

	// Later nodes finalize an upgrade while this one is cut off.
	c.eventually("etcd has the later version", func() bool { // the node may start before etcd is ready
		topology, revision, err := n.meta.store.Load(t.Context())
		if err == nil {
			topology.Version, topology.Epoch = later.Min, topology.Epoch+1
			_, _ = n.meta.store.Update(t.Context(), topology, revision) // the next Load shows the result
		}
		return errors.Is(err, version.ErrIncompatible)
	})
	_, err = clusterServer{Node: n}.CreateNamespace(t.Context(), &api.Namespace{Name: "new"})
	require.ErrorContains(t, err, "incompatible version: the cluster's metadata")
	c.stop("n1")
	_, err = c.tryStart(c.config("n1"))
	require.ErrorIs(t, err, version.ErrIncompatible)
}

// TestOlderDirectoryIsRefused starts a node on directories from before its window. Some of them
// name no version at all.
func TestOlderDirectoryIsRefused(t *testing.T) {
	t.Parallel()
	cache := func(topology string) string {
		body := fmt.Sprintf(`{"Topology":%s}`, topology)
		return fmt.Sprintf("%08x\n%s", crc32.Checksum([]byte(body), crc32.MakeTable(crc32.Castagnoli)), body)
	}
	const restore, upgrade = "has version 11, .*restore", "has version 13, .*supports 13-14, and run kvctl cluster finalize-upgrade"
	for name, test := range map[string]struct {
		files map[string]string
		want  string
	}{
		"not finalized":     {map[string]string{"VERSION": "13\n", "topology": cache(`{"Version":13}`)}, upgrade},
		"numbered":          {map[string]string{"VERSION": "11\n", "topology": cache(`{"Version":11}`)}, restore},
		"no version file":   {map[string]string{"topology": cache(`{"Version":11}`)}, restore},
		"no cache":          {map[string]string{"VERSION": "11\n"}, restore},
		"no version at all": {map[string]string{"topology": cache(`{"Epoch":3}`)}, restore},
	} {
		dir := t.TempDir()
		for file, content := range test.files {
			require.NoError(t, os.WriteFile(filepath.Join(dir, file), []byte(content), 0o600))
		}
		before := listing(t, dir)
		_, err := (&testCluster{t: t}).tryStart(Config{Name: "n1", Dir: dir, Listen: "127.0.0.1:0", BootstrapExpect: 1})
		require.ErrorIs(t, err, version.ErrIncompatible, name)
		require.Regexp(t, test.want, err.Error(), name)
		require.Equal(t, before, listing(t, dir), name)
	}
}
