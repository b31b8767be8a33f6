package meta

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/dial"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Options configures a node's access to the metadata. Open uses the first of these that exists:
//
//  1. the external etcd at External;
//  2. a member that an earlier start left in Dir;
//  3. the members at Seeds.
//
// If none exists, the node starts the first member of a new etcd cluster.
type Options struct {
	Dir      string          // directory of the node's etcd member, if it runs one
	Name     string          // node name
	Address  Address         // addresses of the node's etcd member
	External []string        // endpoints of an external etcd
	Seeds    []string        // Topology.MetadataEndpoints, from another node or the cache
	Security *certs.Security // if nil, connections are plaintext
	Prefix   string          // see EtcdOptions
	Timeout  time.Duration   // see EtcdOptions
	Logger   *slog.Logger    // may be nil
	// Hold keeps an existing member from starting until Store.Release. It requires Seeds.
	Hold bool
	// ClusterID, if set, keeps the client and the node's member from talking to the embedded etcd
	// of another cluster.
	ClusterID string
	// Reported, if not nil, returns the current URLs of other members, as their nodes have reported
	// them. They take precedence over Seeds and over the URLs that etcd has stored.
	Reported func() []core.EtcdMember
}

func (o Options) embedded() EmbeddedOptions {
	return EmbeddedOptions{
		Dir: o.Dir, Name: o.Name, Address: o.Address.withDefaults(), Security: o.Security, Logger: o.Logger,
		ClusterID: o.ClusterID, Reported: o.Reported,
	}
}

// Store is a node's etcd client together with the embedded member that the node may run.
type Store struct {
	*Etcd
	options       Options
	member        *Embedded                // nil if the node runs no member
	ownClientPort atomic.Pointer[binding]  // client port of member, or nil; read by the dialer
	joining       atomic.Bool              // see Handle.Joining
	peerNames     atomic.Pointer[[]string] // etcd's members, as Reconcile last saw them
	held          atomic.Bool              // the member is waiting for Release
	// damaged means that the member cannot start from its files. failed also covers a member that
	// has stopped with a fatal error, until it has started again.
	damaged, failed bool
	afterStep       func() error // test hook; an error aborts runSteps after the current step
}

var _ core.MetaStore = (*Store)(nil)

// Open connects to the metadata store. If the node runs a member, Open waits until the member is
// ready or ctx is done. It waits at most 5 s for a member that has run before.
//
// The member may fail to start, for example because it was removed from the etcd cluster. Open
// still succeeds if Seeds lists other members, and Reconcile repairs the membership later.
func Open(ctx context.Context, options Options) (*Store, error) {
	if options.Logger == nil {
		options.Logger = slog.New(slog.DiscardHandler)
	}
	s := &Store{options: options}
	endpoints := options.External
	var err error
	switch own := OwnMember(options).ClusterID; {
	case len(endpoints) > 0:
	case own != "" && own != options.ClusterID:
		return nil, fmt.Errorf("%s holds the metadata of cluster %s, not of cluster %s: to move a node to another cluster, start it with an empty directory",
			options.Dir, own, options.ClusterID)
	case HasMember(options.Dir) && options.Hold:
		endpoints = options.Seeds
		s.held.Store(true)
	case HasMember(options.Dir) || len(options.Seeds) == 0:
		if endpoints, err = s.startOwnMember(ctx); err != nil {
			return nil, err
		}
	default:
		endpoints = options.Seeds
		s.joining.Store(true) // until Reconcile has found out
	}
	if s.Etcd, err = s.dial(endpoints); err != nil {
		return nil, errors.Join(err, s.closeMember())
	}
	return s, nil
}

// Release starts the member that Options.Hold has held back, if there still is one. It waits for
// the member and handles its failure as Open does.
func (s *Store) Release(ctx context.Context) (err error) {
	if s.held.Swap(false) {
		_, err = s.startOwnMember(ctx) // Reconcile adds the member's endpoint if Seeds lacks it
	}
	return err
}

// Endpoints returns the client URL of the node's member, or the client's endpoints if the node has
// no member. The first node of a cluster stores them in Topology.MetadataEndpoints.
func (s *Store) Endpoints() []string {
	if s.member != nil {
		return s.member.Endpoints()
	}
	return s.Etcd.Endpoints()
}

// Close closes the client and stops the member.
func (s *Store) Close() error {
	s.held.Store(false) // a later Release must not start the member
	return errors.Join(s.Etcd.Close(), s.closeMember())
}

func (s *Store) closeMember() error {
	m := s.member
	if m == nil {
		return nil
	}
	s.member = nil
	s.ownClientPort.Store(nil)
	return m.Close()
}

// startOwnMember starts the node's member and returns the endpoints that the client should use.
func (s *Store) startOwnMember(ctx context.Context) (endpoints []string, err error) {
	if t, err := readMemberConfig(filepath.Join(s.options.Dir, memberFile)); err == nil && (t.Served || t.Join != "") {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
	}
	err = s.startMember(ctx, s.options.embedded())
	others := without(s.options.Seeds, OwnMember(s.options).ClientURL)
	if err == nil {
		return append(s.member.Endpoints(), others...), nil
	}
	if s.damaged && len(others) == 0 && len(s.options.Seeds) > 0 { // the node can run on its cached topology
		return s.options.Seeds, nil
	}
	if len(others) == 0 {
		return nil, err
	}
	s.options.Logger.Warn("this node's etcd member failed to start; using the other members", "others", others, "error", err)
	return others, nil
}

func (s *Store) dial(endpoints []string) (*Etcd, error) {
	o := EtcdOptions{Endpoints: endpoints, Prefix: s.options.Prefix, Timeout: s.options.Timeout, Logger: s.options.Logger}
	security := s.options.Security
	if security != nil {
		o.TLS = security.ClientTLS()
	}
	if len(s.options.External) == 0 {
		reconnect := backoff.DefaultConfig
		reconnect.BaseDelay, reconnect.MaxDelay = 100*time.Millisecond, 2*time.Second
		o.locate = s.locate
		o.dial = append(clusterID(s.options.ClusterID).dialOptions(), grpc.WithContextDialer(s.connect),
			grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: 5 * time.Second}))
		if security != nil { // these credentials refuse a member whose certificate is revoked
			o.dial = append(o.dial, grpc.WithAuthority(certs.NodeHost), grpc.WithTransportCredentials(security.Client()))
		}
	}
	return DialEtcd(o)
}

// locate returns the current client URL of the member that has the given stored URL.
func (s *Store) locate(stored string) string {
	if own := s.ownClientPort.Load(); own != nil && sameMember(own.advertised.String(), stored) {
		return own.advertised.String()
	}
	return s.options.embedded().locate(stored).ClientURL
}

// connect dials addr. It reaches the node's own member through its listen address, because behind
// NAT the advertised address may not be reachable from this machine.
func (s *Store) connect(ctx context.Context, addr string) (net.Conn, error) {
	if own := s.ownClientPort.Load(); own != nil && own.advertised.Host == addr {
		addr = own.listen
	}
	return dial.TCP(ctx, addr)
}
