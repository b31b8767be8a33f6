package node

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"time"
)

// lookupTimeout limits each DNS lookup during startup.
const lookupTimeout = 2 * time.Second

// advertised returns the address at which other machines reach a listener. It replaces a wildcard
// host with the host of Advertise or Listen, or else with an address of this machine.
func (c *Config) advertised(ctx context.Context, listener string) string {
	host, port, _ := net.SplitHostPort(listener) // a listener's address always has a port
	if isWildcard(host) {
		host, _, _ = net.SplitHostPort(cmp.Or(c.Advertise, c.Listen))
	}
	if isWildcard(host) {
		host = machineIP(ctx, c.Join).String()
	}
	return net.JoinHostPort(host, port)
}

func isWildcard(host string) bool { return host == "" || net.ParseIP(host).IsUnspecified() }

// gossipAddrs returns the address that gossip listens on. If that is a wildcard, it also returns
// the IP address to advertise, because gossip cannot use host names.
func (n *Node) gossipAddrs(ctx context.Context, seeds []string) (bind, advertiseIP string) {
	bind = cmp.Or(n.cfg.Gossip, net.JoinHostPort(n.listenHost, "0"))
	bindHost, port, _ := net.SplitHostPort(bind)
	if !isWildcard(bindHost) {
		return bind, ""
	}
	bind = net.JoinHostPort(cmp.Or(bindHost, "0.0.0.0"), port)
	host, _, _ := net.SplitHostPort(n.Addr())
	if ip, err := netip.ParseAddr(host); err == nil {
		return bind, ip.WithZone("").String()
	}
	lookup, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	ips, _ := net.DefaultResolver.LookupNetIP(lookup, "ip", host) // the name may not resolve yet
	if ip, ok := reachableIP(host, ips, interfaceIPs()); ok {
		return bind, ip.String()
	}
	if !isWildcard(n.listenHost) {
		return bind, n.listenHost
	}
	return bind, machineIP(ctx, slices.Concat(seeds, n.cfg.Join)).String()
}

// reachableIP selects an address of this machine's name at which its peers can reach it. The name
// may still have the machine's previous address. Many machines also map their own name to a
// loopback address, which means the same to the peers only if that name is localhost.
func reachableIP(name string, resolved, own []netip.Addr) (netip.Addr, bool) {
	for _, ip := range resolved {
		ip = ip.Unmap()
		if slices.Contains(own, ip) && (ip.IsGlobalUnicast() || name == "localhost") {
			return ip, true
		}
	}
	return netip.Addr{}, false
}

// machineIP returns the address that this machine uses to reach one of the peers, or else that of
// its default route, or else any of its addresses. It returns the loopback address only if there is
// no other.
func machineIP(ctx context.Context, peers []string) netip.Addr {
	// These two addresses are reserved for documentation, so only a default route leads to them.
	for _, to := range append(slices.Clone(peers), "192.0.2.1:9", "[2001:db8::1]:9") {
		conn, err := (&net.Dialer{Timeout: lookupTimeout}).DialContext(ctx, "udp", to) // sends nothing
		if err != nil {
			continue
		}
		ip := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
		_ = conn.Close() // nothing was sent
		if ip.IsGlobalUnicast() {
			return ip
		}
	}
	own := interfaceIPs()
	if i := slices.IndexFunc(own, netip.Addr.IsGlobalUnicast); i >= 0 {
		return own[i]
	}
	return netip.MustParseAddr("127.0.0.1")
}

func interfaceIPs() (ips []netip.Addr) {
	addrs, _ := net.InterfaceAddrs() // the callers have a fallback
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			ips = append(ips, p.Addr())
		}
	}
	return ips
}
