package main

import (
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// startS3 starts SeaweedFS with the credentials of the environment, and returns the URL of its S3
// server.
func startS3(t *testing.T) string {
	weed, dir := testenv.SeaweedFS(t), t.TempDir()
	addrs, err := freeport.Find("127.0.0.1", 8)
	require.NoError(t, err)
	args := []string{
		"-logdir", dir, "server", "-dir", dir, "-ip", "127.0.0.1", "-master.peers", "none", "-master.volumeSizeLimitMB", "64",
		"-volume.max", "32", "-volume.minFreeSpace", "0", "-s3", "-s3.port.iceberg", "0",
		"-filer.localSocket", filepath.Join(dir, "filer.sock"), "-s3.localSocket", filepath.Join(dir, "s3.sock"),
	}
	for i, server := range []string{"s3", "master", "volume", "filer"} {
		for j, flag := range []string{"port", "port.grpc"} {
			_, port, _ := net.SplitHostPort(addrs[2*i+j])
			args = append(args, "-"+server+"."+flag, port)
		}
	}
	log, err := os.Create(filepath.Join(t.ArtifactDir(), "seaweedfs.log"))
	require.NoError(t, err)
	defer log.Close()
	cmd, supervisor := exec.Command(weed, args...), proc.NewSupervisor()
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, log, log
	require.NoError(t, supervisor.Spawn(cmd))
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have exited
		_ = cmd.Wait()         // reports the signal
		supervisor.Close()
	})
	return "http://" + addrs[0]
}

// TestS3 checks the store against a real server, and then runs testdata/s3.txtar.
func TestS3(t *testing.T) {
	testenv.Acceptance(t)
	ctx, keys := t.Context(), map[string]string{"AWS_ACCESS_KEY_ID": "operator", "AWS_SECRET_ACCESS_KEY": "secret-of-the-test"}
	for name, value := range keys {
		t.Setenv(name, value)
	}
	url := startS3(t)
	store, err := openS3("backups/other/", url)
	require.NoError(t, err)
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		made := store.(*s3Store).client.MakeBucket(ctx, "backups", minio.MakeBucketOptions{})
		assert.NoError(c, store.Put(ctx, "d/0", []byte("first")), "make bucket: %v", made)
	}, clusterTimeout, time.Second/4)

	const objects = 1100 // more than one page of a listing
	for i := range objects {
		require.NoError(t, store.Put(ctx, fmt.Sprint("d/", i), []byte("second")))
	}
	sizes, err := store.List(ctx, "d")
	require.NoError(t, err)
	require.Len(t, sizes, objects)
	require.EqualValues(t, len("second"), sizes["0"])
	data, err := store.Get(ctx, "d/0")
	require.NoError(t, err)
	require.Equal(t, "second", string(data))
	for range 2 {
		require.NoError(t, store.Delete(ctx, "d/0"))
	}
	_, err = store.Get(ctx, "d/0")
	require.ErrorIs(t, err, fs.ErrNotExist)

	params := scriptParams()
	setup := params.Setup
	params.Dir, params.Files = "", []string{"testdata/s3.txtar"}
	params.Setup = func(env *testscript.Env) error {
		for name, value := range keys {
			env.Setenv(name, value)
		}
		env.Setenv("AWS_ENDPOINT_URL", url)
		return setup(env)
	}
	testscript.Run(t, params)
}
