// Package freeport finds free TCP ports for servers that must keep their port across a restart.
//
//	addrs, err := freeport.Find("127.0.0.1", 3)
//
// Listening on port 0 is not safe for such a server. It yields an ephemeral port, which the kernel
// may assign to an outgoing connection or another listener while the server is down. This package
// picks ports below the ephemeral range, which starts at 32768 on Linux and higher elsewhere.
//
// Find is safe for concurrent use, but it does not reserve the ports that it returns.
package freeport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"syscall"
)

// Find picks random ports in [first, end). Lower ports belong to well-known services.
const first, end = 16384, 32768

// Find returns n distinct addresses on host that have no listener at the time of the call.
func Find(host string, n int) (addrs []string, err error) {
	for range 1024 {
		if len(addrs) == n {
			return addrs, nil
		}
		l, err := net.Listen("tcp", net.JoinHostPort(host, strconv.Itoa(first+rand.IntN(end-first))))
		if errors.Is(err, syscall.EADDRINUSE) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("find a free port on %s: %w", host, err)
		}
		defer l.Close() // hold the port until Find returns, so that it is not picked twice
		addrs = append(addrs, l.Addr().String())
	}
	return nil, fmt.Errorf("find %d free ports on %s: almost all ports from %d to %d are in use", n, host, first, end-1)
}
