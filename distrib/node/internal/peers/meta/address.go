package meta

import (
	"cmp"
	"crypto/rand"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
)

// The client and peer URLs of a member have the form SCHEME://NAME.TOKEN@HOST:PORT. NAME is the
// node's name, and TOKEN is chosen at random when the member is created. Together they are the
// member's key, which identifies it for life. The scheme, host and port follow the node's settings
// on every start. The key also keeps the URLs distinct while two nodes swap addresses, which etcd
// would otherwise refuse.

// Address holds the listen and advertised addresses of an etcd member. The zero value selects free
// ports on the loopback interface.
type Address struct {
	ListenHost           string // IP address to listen on; default 127.0.0.1
	Host                 string // advertised name or IP, not necessarily local; default ListenHost
	ClientPort, PeerPort int    // 0 keeps the member's last port if it is free, or picks another
}

func (a Address) withDefaults() Address {
	a.ListenHost = cmp.Or(a.ListenHost, "127.0.0.1")
	a.Host = cmp.Or(a.Host, a.ListenHost)
	return a
}

// parseURL parses the URL of a member. It returns the zero URL if text is invalid.
func parseURL(text string) url.URL {
	if u, err := url.Parse(text); err == nil {
		return *u
	}
	return url.URL{}
}

// newMemberURL returns a URL with a new key and no address yet.
func newMemberURL(name string) string {
	u := url.URL{Scheme: "http", User: url.User(name + "." + strings.ToLower(rand.Text()[:8])), Host: "localhost:0"}
	return u.String()
}

// memberKey returns the key in a member's URL.
func memberKey(memberURL string) string { return parseURL(memberURL).User.Username() }

// sameMember reports whether two URLs belong to the same member.
func sameMember(a, b string) bool {
	return a == b || (memberKey(a) != "" && memberKey(a) == memberKey(b))
}

// without returns the URLs in list that do not belong to the same member as one.
func without(list []string, one string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(u string) bool { return sameMember(u, one) })
}

// relocated returns t with the scheme, the host and the fixed ports of the node's settings.
func (t memberConfig) relocated(o EmbeddedOptions) memberConfig {
	move := func(memberURL string, port int) string {
		u := parseURL(memberURL)
		last, _ := strconv.Atoi(u.Port()) // 0 picks a free port later
		u.Scheme, u.Host = o.scheme(), net.JoinHostPort(o.Address.Host, strconv.Itoa(cmp.Or(port, last)))
		return u.String()
	}
	t.ClientURL, t.PeerURL = move(t.ClientURL, o.Address.ClientPort), move(t.PeerURL, o.Address.PeerPort)
	return t
}

// withFreePorts is like relocated, but also makes sure that the member can listen on its ports. It
// fails if a fixed port is in use.
func (t memberConfig) withFreePorts(o EmbeddedOptions) (memberConfig, error) {
	t = t.relocated(o)
	ports := [...]*int{&o.Address.ClientPort, &o.Address.PeerPort}
	for i, memberURL := range []string{t.ClientURL, t.PeerURL} {
		l, err := o.Address.listen(parseURL(memberURL), *ports[i] != 0)
		if err != nil {
			return t, err
		}
		defer freeport.Release(l) // held until both ports are chosen, so that they differ
		*ports[i] = l.Addr().(*net.TCPAddr).Port
	}
	return t.relocated(o), nil
}

// listen listens on the port of u. Unless that port is fixed, it picks another if necessary.
func (a Address) listen(u url.URL, fixed bool) (net.Listener, error) {
	if u.Port() != "0" {
		if l, err := net.Listen("tcp", net.JoinHostPort(a.ListenHost, u.Port())); err == nil || fixed {
			return l, err
		}
	}
	free, err := freeport.Find(a.ListenHost, 1)
	if err != nil {
		return nil, err
	}
	return net.Listen("tcp", free[0])
}

// binding holds the advertised URL and the listen address of a member's client or peer port.
type binding struct {
	advertised url.URL
	listen     string
}

func (a Address) bind(advertised string) binding {
	u := parseURL(advertised)
	return binding{u, net.JoinHostPort(a.ListenHost, u.Port())}
}

// locate returns the current URLs of the member that a stored URL belongs to. If that member has
// not reported any, both results are the stored URL. It then gets this node's scheme, so that a
// node with TLS never connects in plaintext.
func (o EmbeddedOptions) locate(stored string) core.EtcdMember {
	if o.Reported != nil {
		for _, m := range o.Reported() {
			if sameMember(m.PeerURL, stored) {
				return m
			}
		}
	}
	u := parseURL(stored)
	u.Scheme = o.scheme()
	return core.EtcdMember{ClientURL: u.String(), PeerURL: u.String()}
}
