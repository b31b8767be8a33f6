package meta

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// clusterID is the ID of the Cambium cluster that an embedded etcd belongs to. Its methods are gRPC
// interceptors that protect a node from another etcd at the address of one of its members. Clients
// and members both send the ID, and both check it.
type clusterID string

const clusterHeader = "cambium-cluster"

// errForeignClient and errForeignMember have the code Unavailable, so that etcd's client tries
// another endpoint.
var (
	errForeignClient = status.Error(codes.Unavailable, "this etcd member belongs to another cluster")
	errForeignMember = status.Error(codes.Unavailable, "the etcd at this address is not a member of this cluster")
)

func (id clusterID) serverOptions() []grpc.ServerOption {
	if id == "" {
		return nil
	}
	return []grpc.ServerOption{
		grpc.ChainUnaryInterceptor(func(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			if id.isForeignCaller(ctx) {
				return nil, errForeignClient
			}
			if err := grpc.SetHeader(ctx, metadata.Pairs(clusterHeader, string(id))); err != nil {
				return nil, err
			}
			return handle(ctx, request)
		}),
		grpc.ChainStreamInterceptor(func(server any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
			if id.isForeignCaller(stream.Context()) {
				return errForeignClient
			}
			return handle(server, stream)
		}),
	}
}

// isForeignCaller reports whether the caller names another cluster. A tool such as etcdctl names
// none.
func (id clusterID) isForeignCaller(ctx context.Context) bool {
	named := metadata.ValueFromIncomingContext(ctx, clusterHeader)
	return len(named) > 0 && named[0] != string(id)
}

func (id clusterID) dialOptions() []grpc.DialOption {
	if id == "" {
		return nil
	}
	return []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
		) error {
			var header metadata.MD
			err := invoke(id.attach(ctx), method, request, reply, conn, append(slices.Clip(options), grpc.Header(&header))...)
			if err == nil && !slices.Contains(header.Get(clusterHeader), string(id)) {
				return errForeignMember
			}
			return err
		}),
		grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			return open(id.attach(ctx), desc, conn, method, options...)
		}),
	}
}

func (id clusterID) attach(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, clusterHeader, string(id))
}
