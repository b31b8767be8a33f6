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

// Address is where a member listens and where others are told that it is. They know it by the latter, so a directory
// that holds a member keeps the Host and the ports that it was given first. The zero value is free ports of loopback.
type Address struct {
	ListenHost           string // an IP, default 127.0.0.1
	Host                 string // what others are told: a name, or an IP that need not be this machine's; default ListenHost
	ClientPort, PeerPort int    // for all nodes, and for the other members; 0: any that is free
}

func (a Address) withDefaults() Address {
	a.ListenHost = cmp.Or(a.ListenHost, "127.0.0.1")
	a.Host = cmp.Or(a.Host, a.ListenHost)
	return a
}

// freePorts returns the ports of a new member, for clients and for peers. One that is in use is refused now, before the
// member is bound to it for good.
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
		defer l.Close() // when all are found: none twice
	}
	free, err := freeport.Find(a.ListenHost, len(ports))
	for i, addr := range free {
		_, port, _ := net.SplitHostPort(addr) // it is a listener's
		ports[i] = cmp.Or(ports[i], port)
	}
	return ports, err
}

// binding is one of the two ports of a member.
type binding struct{ advertised, listen url.URL }

// bind says where the member of t listens for one of its URLs.
func (t memberConfig) bind(advertised string, o EmbeddedOptions) (binding, error) {
	u, err := url.Parse(advertised)
	if err != nil {
		return binding{}, fmt.Errorf("URL of etcd member %s: %w", t.Name, err)
	}
	host := o.Address.ListenHost // a container has another one at each start
	switch {
	case t.ListenHost == "": // nothing leads others elsewhere, wherever the node listens now
		host = u.Hostname()
	case u.Scheme == "http" && o.TLS != (TLS{}): // what is in the clear must not follow to where TLS lets the node go
		host = t.ListenHost
	}
	return binding{*u, url.URL{Scheme: u.Scheme, Host: net.JoinHostPort(host, u.Port())}}, nil
}

// matchesOptions reports whether a new member could have got b from o and that port.
func (b binding) matchesOptions(o EmbeddedOptions, port int) bool {
	return b.advertised.Scheme == o.TLS.scheme() && b.advertised.Hostname() == o.Address.Host && b.listen.Hostname() == o.Address.ListenHost &&
		slices.Contains([]string{"0", b.advertised.Port()}, strconv.Itoa(port))
}
