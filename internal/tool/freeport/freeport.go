// Package freeport finds free TCP ports for servers that must keep their port across a restart.
//
//	addrs, err := freeport.Find("127.0.0.1", 3)
//
// Listening on port 0 is not safe for such a server. It yields an ephemeral port, which the kernel
// may assign to an outgoing connection or another listener while the server is down. This package
// picks ports below the ephemeral range, which starts at 32768 on Linux and higher elsewhere.
//
// Find is safe for concurrent use. On Linux, the latest 512 ports that a process has tried stay
// reserved against calls in other processes, because their servers may be starting or restarting.
package freeport

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"runtime"
	"strconv"
	"sync/atomic"
	"syscall"
)

// Find picks ports in [first, end). Lower ports belong to well-known services.
const first, end = 16384, 32768

// Each process walks through the range from a random start, with a random stride. The stride is odd
// and the size of the range is a power of two, so the walk visits every port before it repeats one.
var (
	start, stride = rand.Uint32(), rand.Uint32() | 1
	steps         atomic.Uint32
)

func nextPort() int { return first + int((start+stride*steps.Add(1))%(end-first)) }

// Each reservation takes a file descriptor, so a ring bounds their number.
var (
	reservations [512]atomic.Pointer[net.UnixListener]
	reserved     atomic.Uint32
)

// reserve reports false if port is already reserved. The reservation is an abstract Unix socket,
// which belongs to the same network namespace as the port and disappears with the process.
func reserve(port int) bool {
	if runtime.GOOS != "linux" {
		return true
	}
	l, err := net.Listen("unix", "@cambium-port-"+strconv.Itoa(port))
	if err != nil {
		return !errors.Is(err, syscall.EADDRINUSE)
	}
	slot := &reservations[reserved.Add(1)%uint32(len(reservations))]
	if oldest := slot.Swap(l.(*net.UnixListener)); oldest != nil {
		oldest.Close()
	}
	return true
}

// Find returns n addresses on host that have no listener at the time of the call. It returns a port
// again only after it has tried all others, because that port's server may not be listening yet.
func Find(host string, n int) (addrs []string, err error) {
	for range 1024 {
		if len(addrs) == n {
			return addrs, nil
		}
		port := nextPort()
		if !reserve(port) {
			continue
		}
		l, err := net.Listen("tcp", net.JoinHostPort(host, strconv.Itoa(port)))
		if errors.Is(err, syscall.EADDRINUSE) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("find a free port on %s: %w", host, err)
		}
		Release(l)
		addrs = append(addrs, l.Addr().String())
	}
	return nil, fmt.Errorf("find %d free ports on %s: almost all ports from %d to %d are in use", n, host, first, end-1)
}

// Release closes the TCP listener l so that a server can bind its port immediately. Close alone
// leaves the port in use while a child process is between fork and exec, because the child has a
// copy of the socket. On Linux, a shutdown stops all copies from listening.
func Release(l net.Listener) {
	if raw, err := l.(*net.TCPListener).SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = syscall.Shutdown(int(fd), syscall.SHUT_RD) })
	}
	l.Close()
}
