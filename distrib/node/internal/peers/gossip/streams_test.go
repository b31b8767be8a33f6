package gossip

import (
	"io"
	"log"
	"net"
	"strconv"
	"testing"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"
)

func TestStreamsAreLimited(t *testing.T) {
	inner, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{"127.0.0.1"}, Logger: log.New(io.Discard, "", 0)})
	require.NoError(t, err)
	transport := limitStreams(inner)
	defer transport.Shutdown()
	dial := func() net.Conn {
		c, err := net.Dial("tcp", "127.0.0.1:"+strconv.Itoa(inner.GetAutoBindPort()))
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	var last net.Conn
	for range maxStreams {
		dial()
		last = <-transport.StreamCh()
		defer last.Close()
	}
	_, err = dial().Read(make([]byte, 1))
	require.Equal(t, io.EOF, err)

	require.NoError(t, last.Close())
	go dial().Write(make([]byte, 2*maxStreamBytes))
	last = <-transport.StreamCh()
	defer last.Close()
	n, err := io.Copy(io.Discard, last)
	require.NoError(t, err)
	require.EqualValues(t, maxStreamBytes, n)
}
