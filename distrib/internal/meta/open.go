package meta

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// Options say where a node's metadata is. What is first of these decides: External, a member in Dir from an
// earlier start, Seeds; with none of them the node founds: it runs the first member itself.
type Options struct {
	Dir      string   // of the member that the node runs or may run
	Name     string   // of the node
	Address  Address  // of the member
	External []string // endpoints of an etcd of the operator's
	Seeds    []string // Topology.Metadata as another node has it
	TLS      TLS
	Prefix   string        // see EtcdOptions
	Timeout  time.Duration // see EtcdOptions
	Logger   *slog.Logger  // nil: none
}

// Store is the metadata as a node has it: a client, and the member that the node may run.
type Store struct {
	*Etcd
	options       Options
	member        *Embedded               // nil: none
	ownClientPort atomic.Pointer[binding] // for clients of member, read by who dials; nil: none
	afterStep     func() error            // of tests: its error cuts off what is done in steps, behind one of them
}

var _ core.MetaStore = (*Store)(nil)

// Open waits for a member of this node to serve for as long as ctx allows, and 5 s at most. One that cannot start, such
// as one that the others have taken out, does not matter where Seeds name others: Seats goes on from there.
func Open(ctx context.Context, options Options) (*Store, error) {
	options.Address = options.Address.withDefaults()
	if options.Logger == nil {
		options.Logger = slog.New(slog.DiscardHandler)
	}
	s := &Store{options: options}
	endpoints := options.External
	var err error
	switch {
	case len(endpoints) > 0:
	case HasMember(options.Dir) || len(options.Seeds) == 0:
		if endpoints, err = s.startOwnMember(ctx); err != nil {
			return nil, err
		}
	default:
		endpoints = options.Seeds
	}
	if s.Etcd, err = s.dial(endpoints); err != nil {
		return nil, errors.Join(err, s.closeMember())
	}
	return s, nil
}

// Endpoints are what a founder writes to Topology.Metadata: those of its member, or of what it is a client of.
func (s *Store) Endpoints() []string {
	if s.member != nil {
		return s.member.Endpoints()
	}
	return s.Etcd.Endpoints()
}

// Close closes the client and stops the member.
func (s *Store) Close() error { return errors.Join(s.Etcd.Close(), s.closeMember()) }

func (s *Store) closeMember() error {
	m := s.member
	if m == nil {
		return nil
	}
	s.member = nil
	s.ownClientPort.Store(nil)
	return m.Close()
}

// startOwnMember runs the node's member, and returns where the metadata is.
func (s *Store) startOwnMember(ctx context.Context) (endpoints []string, err error) {
	short, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	err = s.startMember(short, s.embeddedOptions())
	if err == nil {
		return append(s.member.Endpoints(), s.options.Seeds...), nil
	}
	others := s.options.Seeds
	if t, err := readMemberConfig(filepath.Join(s.options.Dir, memberFile)); err == nil {
		others = without(others, t.ClientURL)
	}
	if len(others) == 0 {
		return nil, err
	}
	s.options.Logger.Warn("the node's member of the ring metadata does not start: others are asked", "others", others, "error", err)
	return others, nil
}

func (s *Store) embeddedOptions() EmbeddedOptions {
	return EmbeddedOptions{Dir: s.options.Dir, Name: s.options.Name, Address: s.options.Address, TLS: s.options.TLS, Logger: s.options.Logger}
}

func (s *Store) dial(endpoints []string) (*Etcd, error) {
	var config *tls.Config
	if files := s.options.TLS; files != (TLS{}) {
		if len(s.options.External) > 0 {
			files.Host = ""
		}
		var err error
		if config, err = files.info().ClientConfig(); err != nil {
			return nil, fmt.Errorf("TLS of the metadata store: %w", err)
		}
	}
	var dial []grpc.DialOption
	if len(s.options.External) == 0 {
		dial = append(dial, grpc.WithContextDialer(s.connect))
	}
	return DialEtcd(EtcdOptions{
		Endpoints: endpoints, TLS: config, Prefix: s.options.Prefix, Timeout: s.options.Timeout,
		Follow: len(s.options.External) == 0, Logger: s.options.Logger, dial: dial,
	})
}

// connect reaches the own member where it listens: behind a NAT what others are told need not lead back here.
func (s *Store) connect(ctx context.Context, addr string) (net.Conn, error) {
	if own := s.ownClientPort.Load(); own != nil && own.advertised.Host == addr {
		addr = own.listen.Host
	}
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}
