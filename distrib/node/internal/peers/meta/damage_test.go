package meta

import (
	"bytes"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestCheckData damages each file of a stopped member.
func TestCheckData(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := open(t, Options{Dir: dir, Name: "a"})
	stored := topology(1)
	stored.ClusterID = "a-cluster-id"
	_, err := s.Update(t.Context(), stored, 0)
	require.NoError(t, err)
	seeds := s.Endpoints()
	require.NoError(t, s.Close())

	const log, db = "etcd/member/wal/0000000000000000-0000000000000000.wal", "etcd/member/snap/db"
	garble := func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("a-cluster-id"), []byte("a-XXXXXXXXid")) }
	truncate := func(n int) func([]byte) []byte { return func(b []byte) []byte { return b[:n] } }
	for _, c := range []struct {
		file   string
		damage func([]byte) []byte
	}{{log, garble}, {log, truncate(300)}, {db, garble}, {db, truncate(2 * os.Getpagesize())}, {db, truncate(0)}} {
		path := filepath.Join(dir, c.file)
		intact, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, c.damage(intact), 0o600))
		require.ErrorIs(t, checkData(dir), errDataDamaged, c.file)

		// The node must start even if this was the only member.
		s = open(t, Options{Dir: dir, Name: "a", Seeds: seeds})
		require.Nil(t, s.member)
		require.NoError(t, s.Close())

		require.NoError(t, os.WriteFile(path, intact, 0o600))
		require.NoError(t, checkData(dir))
	}
}

// TestFailedMemberRestarts fails the only member as etcd does if it cannot write.
func TestFailedMemberRestarts(t *testing.T) {
	t.Parallel()
	s := open(t, Options{Dir: t.TempDir(), Name: "a", Timeout: time.Second})
	first := s.member
	go first.etcd.Logger().Fatal("failed to save Raft hard state and entries")
	require.Eventually(t, first.stopped, time.Minute, time.Millisecond)
	first.etcd.HardStop()
	reconcileUntil(t, []*Store{s}, "a", func([]peer) bool { return s.member != first })
}

// A member that has been removed stops in the same way.
func TestStoppedMemberRefusesClients(t *testing.T) {
	s := open(t, Options{Dir: t.TempDir(), Name: "a"})
	_, _, err := s.Load(t.Context())
	require.NoError(t, err)
	s.member.etcd.HardStop()
	require.Eventually(t, func() bool {
		c, err := net.Dial("tcp", s.member.client.listen)
		if err == nil {
			_ = c.Close()
		}
		return err != nil
	}, time.Minute, 10*time.Millisecond)
}
