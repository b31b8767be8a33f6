package meta

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"path/filepath"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TLS are the files of a member, PEM. Certificate and key are read anew with each handshake, the CA with each start. The
// zero value is none.
type TLS struct {
	CA, Cert, Key string
	// Host is one that the certificates of all members and nodes hold: who has a certificate of the CA without it
	// does not come in, so that a client cannot write the topology. It is not asked of the operator's etcd. "": any.
	Host string
}

func (t TLS) info() transport.TLSInfo {
	info := transport.TLSInfo{TrustedCAFile: t.CA, CertFile: t.Cert, KeyFile: t.Key, ClientCertAuth: t.CA != ""}
	if t.Host != "" {
		info.AllowedHostnames = []string{t.Host}
		info.SkipClientSANVerify = true // it would want the address from which a node calls in its certificate
	}
	return info
}

func (t TLS) scheme() string {
	if t == (TLS{}) {
		return "http"
	}
	return "https"
}

// EmbeddedOptions are of a member of an etcd in this process.
type EmbeddedOptions struct {
	Dir     string // its own
	Name    string // unique among the members
	Address Address
	TLS     TLS
	Logger  *slog.Logger // gets warnings and errors; nil: none
}

// Embedded is a running member.
type Embedded struct {
	client binding
	etcd   *embed.Etcd
	quiet  *atomic.Bool // nothing is logged any more
	once   sync.Once    // the closing
}

// StartEmbedded starts a member and waits until it serves, or ctx ends; a member that comes back without a
// majority of the others does not serve yet, and is returned all the same. One whose data is gone does not start:
// it would be another under the same name, that knows nothing of what it has agreed to.
func StartEmbedded(ctx context.Context, options EmbeddedOptions) (*Embedded, error) {
	if options.Logger == nil {
		options.Logger = slog.New(slog.DiscardHandler)
	}
	options.Address = options.Address.withDefaults()
	s, err := loadOrCreateMember(options)
	if err != nil {
		return nil, fmt.Errorf("start etcd member %s in %s: %w", options.Name, options.Dir, err)
	}
	clientPort, clientErr := s.bind(s.ClientURL, options)
	peerPort, peerErr := s.bind(s.PeerURL, options)
	if err := errors.Join(clientErr, peerErr); err != nil {
		return nil, err
	}
	if !clientPort.matchesOptions(options, options.Address.ClientPort) || !peerPort.matchesOptions(options, options.Address.PeerPort) {
		options.Logger.Warn("etcd member keeps the URLs that it began with, though the settings ask for another host, port or TLS: see Ports in docs/operations.md",
			"client", s.ClientURL, "peer", s.PeerURL, "listen", clientPort.listen.Hostname())
	}
	quiet := new(atomic.Bool)
	etcd, err := startEtcd(etcdConfig(options, s, clientPort, peerPort, quiet))
	if err == nil && !s.Served {
		s.Served = true
		if err = writeMemberConfig(filepath.Join(options.Dir, memberFile), s); err != nil {
			etcd.Close()
		}
	}
	if err != nil {
		return nil, fmt.Errorf("start etcd member %s at %s and %s: %w", s.Name, s.ClientURL, s.PeerURL, err)
	}
	select {
	case <-etcd.Server.ReadyNotify():
	case <-etcd.Server.StopNotify():
		etcd.Close()
		return nil, fmt.Errorf("etcd member %s in %s stopped as it began: it was removed from its cluster, or its log says why", s.Name, options.Dir)
	case <-ctx.Done():
		options.Logger.Warn("etcd member waits for a majority of the others", "name", s.Name)
	}
	return &Embedded{client: clientPort, etcd: etcd, quiet: quiet}, nil
}

// startEtcd also returns where etcd would end its goroutine or the process: that of the node goes on.
func startEtcd(config *embed.Config) (etcd *embed.Etcd, err error) {
	ended := make(chan struct{})
	err = errors.New("it has ended its start: its log says why")
	go func() {
		defer close(ended)
		defer func() {
			if cause := recover(); cause != nil {
				err = fmt.Errorf("it has ended its start: %v", cause)
			}
		}()
		etcd, err = embed.StartEtcd(config)
	}()
	<-ended
	return etcd, err
}

// stopped reports whether the member has stopped by itself: it was removed from its cluster, or cannot write its log.
func (e *Embedded) stopped() bool {
	select {
	case <-e.etcd.Server.StopNotify():
		return true
	default:
		return false
	}
}

// Endpoints are where clients of the member find it.
func (e *Embedded) Endpoints() []string { return []string{e.client.advertised.String()} }

// Close stops the member. Its seat stays: the others count it as down.
func (e *Embedded) Close() error {
	e.once.Do(func() {
		e.quiet.Store(true)
		e.etcd.Close()
	})
	return nil
}

// recoverPanic answers a request that etcd panics at. A member that was removed does when it is asked how it is, before it stops: its node goes on.
func recoverPanic(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (reply any, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			reply, err = nil, status.Errorf(codes.Unavailable, "etcd: %v", cause)
		}
	}()
	return handle(ctx, request)
}

var shrinkWALSegments = sync.OnceFunc(func() { wal.SegmentSizeBytes = 4 << 20 }) // 64 MB are made ahead otherwise

// etcdConfig makes a member small: a value of some hundred KB that changes a few times a day.
func etcdConfig(options EmbeddedOptions, s memberConfig, clientPort, peerPort binding, quiet *atomic.Bool) *embed.Config {
	shrinkWALSegments()
	c := embed.NewConfig()
	c.Dir, c.Name = filepath.Join(options.Dir, "etcd"), s.Name
	c.ListenClientUrls, c.AdvertiseClientUrls = []url.URL{clientPort.listen}, []url.URL{clientPort.advertised}
	c.ListenPeerUrls, c.AdvertisePeerUrls = []url.URL{peerPort.listen}, []url.URL{peerPort.advertised}
	c.InitialCluster, c.ClusterState = s.Name+"="+s.PeerURL, embed.ClusterStateFlagNew
	if s.Join != "" {
		c.InitialCluster, c.ClusterState = s.Join, embed.ClusterStateFlagExisting
	}
	c.ClientTLSInfo, c.PeerTLSInfo = options.TLS.info(), options.TLS.info()
	c.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zapLogger(options.Logger, quiet))
	c.LogLevel = "warn"
	c.EnableGRPCGateway = false
	c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.UnaryInterceptor(recoverPanic)}
	c.TickMs, c.ElectionMs = 250, 2500                  // it changes seldom: a busy machine must not lose its leader
	c.SnapshotCount, c.SnapshotCatchUpEntries = 500, 50 // both hold values in memory
	c.QuotaBackendBytes = 256 << 20
	c.AutoCompactionMode, c.AutoCompactionRetention = embed.CompactorModeRevision, "50"
	return c
}
