package ctl

import (
	"context"
	"fmt"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// singleNode is a plaintext transport that connects to only one node. The client treats the others
// as unreachable, as it does behind a forwarded port, and sends all requests to that node.
type singleNode struct {
	credentials.TransportCredentials
	addr string // IP address and port
}

func newSingleNode(addr string) singleNode { return singleNode{insecure.NewCredentials(), addr} }

// ClientHandshake implements credentials.TransportCredentials.
func (s singleNode) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	if conn.RemoteAddr().String() != s.addr {
		return nil, nil, fmt.Errorf("this command connects only to %s", s.addr)
	}
	return s.TransportCredentials.ClientHandshake(ctx, authority, conn)
}

// Clone implements credentials.TransportCredentials.
func (s singleNode) Clone() credentials.TransportCredentials { return s }
