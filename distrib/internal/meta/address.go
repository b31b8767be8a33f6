package meta

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"

	"github.com/cambiumdb/cambium/internal/freeport"
)

// Address holds the listen and advertised addresses of an etcd member. The other members identify
// it by its advertised URLs, so an existing member keeps the Host and ports that it was created
// with. The zero value selects free ports on the loopback interface.
type Address struct {
	ListenHost           string // IP address to listen on; default 127.0.0.1
	Host                 string // advertised name or IP, not necessarily local; default ListenHost
	ClientPort, PeerPort int    // 0 picks a free port
}

func (a Address) withDefaults() Address {
	a.ListenHost = cmp.Or(a.ListenHost, "127.0.0.1")
	a.Host = cmp.Or(a.Host, a.ListenHost)
	return a
}

// freePorts returns the client and peer ports for a new member. It rejects a requested port that is
// in use, because the port cannot be changed once the member is created.
func (a Address) freePorts() (ports [2]string, err error) {
	for i, port := range []int{a.ClientPort, a.PeerPort} {
		if port == 0 {
			continue
		}
		ports[i] = strconv.Itoa(port)
		l, err := net.Listen("tcp", net.JoinHostPort(a.ListenHost, ports[i]))
		if err != nil {
			return ports, err
		}
		defer l.Close() // held until all ports are chosen, so that none is chosen twice
	}
	free, err := freeport.Find(a.ListenHost, len(ports))
	for i, addr := range free {
		_, port, _ := net.SplitHostPort(addr) // a listener's address always has a port
		ports[i] = cmp.Or(ports[i], port)
	}
	return ports, err
}

// binding holds the advertised and listen URLs of a member's client or peer port.
type binding struct{ advertised, listen url.URL }

// bind returns the address on which the member listens for one of its advertised URLs.
func (t memberConfig) bind(advertised string, o EmbeddedOptions) (binding, error) {
	u, err := url.Parse(advertised)
	if err != nil {
		return binding{}, fmt.Errorf("parse URL of etcd member %s: %w", t.Name, err)
	}
	host := o.Address.ListenHost // follow the node, since a container gets a new IP on each start
	switch {
	case t.ListenHost == "": // no address translation: peers connect directly to the advertised host
		host = u.Hostname()
	// A plaintext member must not move to an address that only TLS made safe.
	case u.Scheme == "http" && o.TLS != (TLS{}):
		host = t.ListenHost
	}
	return binding{*u, url.URL{Scheme: u.Scheme, Host: net.JoinHostPort(host, u.Port())}}, nil
}

// matchesOptions reports whether a member newly created from o and port could have binding b.
func (b binding) matchesOptions(o EmbeddedOptions, port int) bool {
	return b.advertised.Scheme == o.TLS.scheme() && b.advertised.Hostname() == o.Address.Host && b.listen.Hostname() == o.Address.ListenHost &&
		slices.Contains([]string{"0", b.advertised.Port()}, strconv.Itoa(port))
}
