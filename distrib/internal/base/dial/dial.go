// Package dial opens the connections to nodes and to etcd.
//
//	conn, err := dial.GRPC("n1:7800", credentials)
//
// An address is always host:port. Each new connection looks up the host's IP addresses again, and
// no other DNS records. Proxy variables have no effect. By default, gRPC would wait for a TXT
// record, keep addresses for 30 s, obey HTTPS_PROXY, and take a host named "unix" for a scheme.
//
// All functions are safe for concurrent use.
package dial

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"net/url"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// GRPC returns a gRPC client for addr, which connects on its first call. TLS verifies the host of
// addr, unless creds or options name another.
func GRPC(addr string, creds credentials.TransportCredentials, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	target := url.URL{Scheme: "passthrough", Path: "/" + addr} // escapes the zone of an IPv6 address
	defaults := []grpc.DialOption{grpc.WithTransportCredentials(creds), grpc.WithContextDialer(TCP)}
	return grpc.NewClient(target.String(), append(defaults, options...)...)
}

// TCP connects to the first IP address of addr that accepts a connection.
func TCP(ctx context.Context, addr string) (net.Conn, error) {
	var d net.Dialer
	host, port, _ := net.SplitHostPort(addr) // d reports a malformed address
	if _, err := netip.ParseAddr(host); err == nil || host == "" {
		return d.DialContext(ctx, "tcp", addr)
	}
	ips, err := net.DefaultResolver.LookupIPAddr(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return race(ctx, len(ips), func(ctx context.Context, i int) (net.Conn, error) {
		return d.DialContext(ctx, "tcp", net.JoinHostPort(ips[i].String(), port))
	})
}

// attemptDelay is the head start of one address over the next. It is the minimum that RFC 8305
// recommends, because the callers' timeouts are short.
const attemptDelay = 100 * time.Millisecond

// race makes up to n overlapping attempts, and returns the first connection or else the first
// error. net.Dialer waits at least 2 s for each address of a family, so one silent address would
// use up the timeout of every connection.
func race(ctx context.Context, n int, connect func(ctx context.Context, i int) (net.Conn, error)) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	connected := make(chan net.Conn)
	failed := make(chan error, n)
	attempt := func(i int) {
		conn, err := connect(ctx, i)
		if err != nil {
			failed <- err
			return
		}
		select {
		case connected <- conn:
		case <-ctx.Done():
			_ = conn.Close() // nothing was sent
			failed <- ctx.Err()
		}
	}
	var firstErr error
	for next, failures := 0, 0; failures < n; next++ {
		var delay <-chan time.Time
		if next < n {
			go attempt(next)
			delay = time.After(attemptDelay)
		}
		select {
		case conn := <-connected:
			return conn, nil
		case err := <-failed:
			firstErr = cmp.Or(firstErr, err)
			failures++
		case <-delay:
		}
	}
	return nil, firstErr
}
