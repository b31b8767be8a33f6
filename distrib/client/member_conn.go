package client

import (
	"context"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
)

// memberConn sends calls to one member, at its advertised address or at an endpoint that leads to
// it. It never repeats a call.
type memberConn struct {
	name       string
	advertised *node
}

// Invoke implements grpc.ClientConnInterface.
func (m memberConn) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	conn, options, err := m.connect(ctx, options)
	if err != nil {
		return err
	}
	return conn.Invoke(metadata.AppendToOutgoingContext(ctx, api.NodeHeader, m.name), method, request, reply, options...)
}

// NewStream implements grpc.ClientConnInterface.
func (m memberConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption) (grpc.ClientStream, error) {
	conn, options, err := m.connect(ctx, options)
	if err != nil {
		return nil, err
	}
	return conn.NewStream(metadata.AppendToOutgoingContext(ctx, api.NodeHeader, m.name), desc, method, options...)
}

// isAt reports whether the member has answered at n's address.
func (m memberConn) isAt(n *node) bool {
	name, ok := n.reportedName()
	return ok && name == m.name
}

// connect returns a connection to the member and the options for one call, or a gRPC status.
func (m memberConn) connect(ctx context.Context, options []grpc.CallOption) (*grpc.ClientConn, []grpc.CallOption, error) {
	n, err := m.locate(ctx)
	if err != nil {
		return nil, nil, err
	}
	conn, err := n.connection()
	if err != nil { // the member has moved or left, or the client is closed
		return nil, nil, status.Error(codes.Unavailable, err.Error())
	}
	onFinish := grpc.OnFinish(func(err error) {
		if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
			n.identityStale.Store(true) // the address may be dead, or lead to another node now
		}
	})
	return conn, append(slices.Clip(options), onFinish), nil
}

func (m memberConn) locate(ctx context.Context) (*node, error) {
	c := m.advertised.client
	v := c.view.Load()
	routes := v.withEndpoints([]*node{m.advertised})
	slices.SortStableFunc(routes, byRank)
	if i := slices.IndexFunc(routes, func(n *node) bool { return m.isAt(n) && !n.identityStale.Load() }); i >= 0 {
		return routes[i], nil
	}
	for _, n := range v.nodes { // a caller that visits all members then waits for only one timeout
		n.startConnecting()
	}
	cause := "another node answers there"
	results := c.identifyAll(routes)
	for range routes {
		select {
		case r := <-results:
			if r.err == nil && m.isAt(r.node) {
				return r.node, nil
			}
			if r.node == m.advertised && r.err != nil {
				cause = SimplifyRPCError(r.err).Error()
			}
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
	return nil, status.Errorf(codes.Unavailable, "unreachable at its advertised address %s: %s; if the node is running, add an endpoint that leads to it",
		m.advertised.addr, cause)
}
