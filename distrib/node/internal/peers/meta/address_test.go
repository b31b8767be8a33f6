package meta

import (
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
)

// TestAllMembersMove restarts all members at new addresses, twice, so that the second restart
// replays the first move from the log. The second move also turns TLS on, with certificates that
// list none of the hosts, and swaps two addresses.
func TestAllMembersMove(t *testing.T) {
	testenv.Slow(t)
	testenv.Linux(t, "several loopback addresses")
	t.Parallel()
	stores := newTrio(t)
	ca := newAuthority(t)
	ports, err := freeport.Find("127.0.0.1", 2)
	require.NoError(t, err)
	portOf := func(i int) int { return int(netip.MustParseAddrPort(ports[i]).Port()) }

	for round, hosts := range [][]string{{"127.0.9.1", "127.0.9.2", "127.0.9.3"}, {"127.0.9.2", "127.0.9.1", "127.0.9.4"}} {
		var reported []core.EtcdMember
		var moved []Options
		seeds := stores[0].Etcd.Endpoints()
		for i, s := range stores {
			require.NoError(t, s.Close())
			o := s.options
			o.Seeds, o.Address = seeds, Address{ListenHost: hosts[i], ClientPort: portOf(0), PeerPort: portOf(1)}
			o.Reported = func() []core.EtcdMember { return reported }
			if round == 1 {
				o.Security = ca.node(o.Name, "elsewhere.example.com")
			}
			moved, reported = append(moved, o), append(reported, OwnMember(o))
		}
		var opening sync.WaitGroup
		for i, o := range moved {
			opening.Go(func() { stores[i] = open(t, o) })
		}
		opening.Wait()
		reconcileUntil(t, stores, "a b c", func(peers []peer) bool {
			return len(peers) == 3 && !slices.ContainsFunc(peers, func(h peer) bool {
				return !slices.Contains(reported, core.EtcdMember{PeerURL: h.peerURL, ClientURL: h.clientURL})
			})
		})
		_, revision, err := stores[0].Load(t.Context())
		require.NoError(t, err)
		_, err = stores[2].Update(t.Context(), topology(uint64(round+2)), revision)
		require.NoError(t, err)
	}
}

// TestUnreportedMemberIsNotDialedInPlaintext covers a member that has been down since TLS was
// turned on.
func TestUnreportedMemberIsNotDialedInPlaintext(t *testing.T) {
	m := EmbeddedOptions{Security: &certs.Security{}}.locate("http://b.x@10.0.0.2:5")
	require.Equal(t, "https://b.x@10.0.0.2:5", m.PeerURL)
}

// TestMemberLeavesPortThatWasTaken checks that another process on a member's last port does not
// keep the member from starting.
func TestMemberLeavesPortThatWasTaken(t *testing.T) {
	t.Parallel()
	o := Options{Dir: t.TempDir(), Name: "a"}
	s := open(t, o)
	_, err := s.Update(t.Context(), topology(1), 0)
	require.NoError(t, err)
	require.NoError(t, s.Close())
	l, err := net.Listen("tcp", parseURL(OwnMember(o).ClientURL).Host)
	require.NoError(t, err)
	defer l.Close()
	got, _, err := open(t, o).Load(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 1, got.Epoch)
}

// TestEtcdOfAnotherClusterIsRefused points a client at the member of another cluster, and at an
// etcd that belongs to none.
func TestEtcdOfAnotherClusterIsRefused(t *testing.T) {
	t.Parallel()
	for _, other := range []string{"other", ""} {
		stranger := open(t, Options{Dir: t.TempDir(), Name: "a", ClusterID: other})
		revision, err := stranger.Update(t.Context(), topology(1), 0)
		require.NoError(t, err)
		s := open(t, Options{Dir: t.TempDir(), Name: "b", ClusterID: "own", Seeds: stranger.Endpoints(), Timeout: 200 * time.Millisecond})
		_, err = s.Reconcile(t.Context(), nodesNamed([]string{"b"}), func(string) bool { return true })
		require.ErrorIs(t, err, core.ErrMetaDown)
		if other != "" {
			_, err = s.Update(t.Context(), topology(2), revision)
			require.ErrorIs(t, err, core.ErrMetaDown)
			require.NoError(t, stranger.Close())
			_, err = Open(t.Context(), Options{Dir: stranger.options.Dir, Name: "a", ClusterID: "own"})
			require.ErrorContains(t, err, "holds the metadata of cluster other, not of cluster own")
		}
	}
}

// TestCrashInFirstStart leaves a first member with a WAL that lacks the entry that makes it a
// voter.
func TestCrashInFirstStart(t *testing.T) {
	t.Parallel()
	o := Options{Dir: t.TempDir(), Name: "a", ClusterID: "c"}
	_, err := loadOrCreateMember(o.embedded())
	require.NoError(t, err)
	shrinkWALSegments()
	w, err := wal.Create(nil, filepath.Join(o.Dir, etcdDataDir, "member", "wal"), nil)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	_, err = open(t, o).Update(t.Context(), topology(1), 0)
	require.NoError(t, err)
}

func TestPortInUseCreatesNoMember(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	dir := t.TempDir()
	_, err = Open(t.Context(), Options{Dir: dir, Name: "a", Address: Address{PeerPort: l.Addr().(*net.TCPAddr).Port}})
	require.ErrorContains(t, err, l.Addr().String())
	require.False(t, HasMember(dir), "a retry with another port must be possible")
}

// TestMemberWithHostName uses a certificate that has a host name and no IP address.
func TestMemberWithHostName(t *testing.T) {
	security := newAuthority(t).node("a", "localhost")
	a := open(t, Options{Dir: t.TempDir(), Name: "a", Security: security, Address: Address{Host: "localhost"}})
	require.Regexp(t, `^https://a\.\w+@localhost:\d+$`, a.Endpoints()[0])
	for _, s := range []*Store{a, open(t, Options{Dir: t.TempDir(), Name: "b", Security: security, Seeds: a.Endpoints()})} {
		_, _, err := s.Load(t.Context())
		require.NoError(t, err)
	}
}
