package dial

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// serverNameEcho fails each handshake with the name that TLS would verify.
type serverNameEcho struct {
	credentials.TransportCredentials
}

func (serverNameEcho) ClientHandshake(_ context.Context, name string, _ net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("verifying " + name)
}

func TestAddressReachesTheDialerUnresolved(t *testing.T) {
	for _, addr := range []string{"n1.invalid:7800", "unix:7800", "dns:7800", "[::1]:7800", "[fe80::1%eth0]:7800"} {
		conn, err := GRPC(addr, insecure.NewCredentials(), grpc.WithContextDialer(func(_ context.Context, addr string) (net.Conn, error) {
			return nil, errors.New("dialed " + addr)
		}))
		require.NoError(t, err)
		require.ErrorContains(t, conn.Invoke(t.Context(), "/a/b", nil, nil), "dialed "+addr)
		require.NoError(t, conn.Close())
	}
}

func TestHostNameIsTheServerName(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	conn, err := GRPC("localhost:"+port, serverNameEcho{insecure.NewCredentials()})
	require.NoError(t, err)
	defer conn.Close()
	require.ErrorContains(t, conn.Invoke(t.Context(), "/a/b", nil, nil), "verifying localhost:"+port)
}

func TestDeadAddressesAreSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refused := errors.New("refused")
		late, latePeer := net.Pipe()
		live, _ := net.Pipe()
		connect := func(ctx context.Context, i int) (net.Conn, error) {
			switch i {
			case 0:
				return nil, refused
			case 1:
				<-ctx.Done()
				return nil, ctx.Err()
			case 2:
				time.Sleep(time.Second / 2)
				return late, nil
			}
			return live, nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		conn, err := race(ctx, 4, connect)
		require.NoError(t, err)
		require.Same(t, live, conn)
		_, err = latePeer.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF, "the surplus connection is closed")

		_, err = race(ctx, 2, connect)
		require.ErrorIs(t, err, refused)
	})
}
