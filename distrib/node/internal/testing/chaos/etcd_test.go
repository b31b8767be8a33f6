package chaos

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// etcdEnv names a data directory. If it is set, the test binary runs as an etcd server.
const etcdEnv = "CHAOS_ETCD_DIR"

// etcd is an external metadata server, run as a second process of this test binary.
type etcd struct {
	*proc.Server
	t         *testing.T
	dir       string
	endpoints []string
}

// newEtcd starts an etcd server that is killed when the test ends.
func newEtcd(t *testing.T) *etcd {
	dir, log := t.TempDir(), filepath.Join(t.TempDir(), "etcd.log")
	supervisor := proc.NewSupervisor()
	t.Cleanup(supervisor.Close)
	e := &etcd{Server: supervisor.Add("etcd", log), t: t, dir: dir}
	require.NoError(t, e.start())
	e.endpoints = strings.Split(proc.Field(e.ReadyLine(), "endpoints"), ",")
	return e
}

// start starts the server. A restarted server listens at its previous addresses.
func (e *etcd) start() error {
	return e.Start(e.t.Context(), proc.Command{Path: os.Args[0], Env: []string{etcdEnv + "=" + e.dir}, Timeout: nodeTimeout})
}

func (e *etcd) kill() error {
	e.Kill()
	return nil
}

// serveEtcd prints a ready line with the endpoints and serves until standard input is closed.
func serveEtcd(dir string) error {
	e, err := meta.StartEmbedded(context.Background(), meta.EmbeddedOptions{Dir: dir, Name: "etcd"})
	if err != nil {
		return err
	}
	fmt.Println("ready endpoints=" + strings.Join(e.Endpoints(), ","))
	_, err = io.Copy(io.Discard, os.Stdin)
	return errors.Join(err, e.Close())
}
