package api

import (
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cambiumdb/cambium/distrib/internal/base/dial"
)

// Dial is like grpc.NewClient for the node at host:port, but connects as the nodes and package
// client do. It looks up only IP addresses, does so for each new connection, and ignores proxy
// variables. The caller must close the result.
func Dial(addr string, creds credentials.TransportCredentials, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	return dial.GRPC(addr, creds, options...)
}
