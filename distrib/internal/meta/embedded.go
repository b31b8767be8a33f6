package meta

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// tlsInfo returns the TLS settings of a member. etcd reloads the certificate and the key for each
// handshake, and the CA only when the member starts.
//
// Members accept only certificates for certs.NodeHost, so that a client certificate from the same
// CA cannot modify the topology. They verify that name instead of the dialed host, so that a member
// can move.
func tlsInfo(security *certs.Security) transport.TLSInfo {
	f := security.Files()
	return transport.TLSInfo{
		TrustedCAFile: f.CA, CertFile: f.Cert, KeyFile: f.Key,
		AllowedHostnames: []string{certs.NodeHost}, ServerName: certs.NodeHost,
	}
}

// EmbeddedOptions configures an etcd member that runs in this process.
type EmbeddedOptions struct {
	Dir      string // directory used only by this member
	Name     string // unique among the members
	Address  Address
	Security *certs.Security // if nil, connections are plaintext
	Logger   *slog.Logger    // may be nil
	// ClusterID and Reported are optional. See Options.
	ClusterID string
	Reported  func() []core.EtcdMember
}

func (o EmbeddedOptions) scheme() string {
	if o.Security == nil {
		return "http"
	}
	return "https"
}

// Embedded is an etcd member running in this process.
type Embedded struct {
	client      binding
	etcd        *embed.Etcd
	ports       *ports
	quiet       *atomic.Bool // set during Close to suppress etcd's log
	failed      atomic.Bool  // etcd has logged a fatal error
	once        sync.Once    // makes Close idempotent
	redirecting sync.WaitGroup
}

// StartEmbedded starts a member and waits until it is ready or ctx is done. A restarted member is
// not ready until it reaches a quorum. If ctx is done first, StartEmbedded still returns the
// member, unless it was to create a new etcd cluster.
//
// StartEmbedded fails if the member has run before and its data is missing. Such a member would
// reuse its identity without remembering its Raft votes and log.
func StartEmbedded(ctx context.Context, options EmbeddedOptions) (*Embedded, error) {
	if options.Logger == nil {
		options.Logger = slog.New(slog.DiscardHandler)
	}
	options.Address = options.Address.withDefaults()
	s, err := loadOrCreateMember(options)
	if err != nil {
		return nil, fmt.Errorf("start etcd member %s in %s: %w", options.Name, options.Dir, err)
	}
	// A first member that crashed in its first start has stored nothing, and its Raft log may lack
	// the entry that makes it a voter.
	creating := s.Join == "" && !s.Served
	if creating {
		if err := os.RemoveAll(filepath.Join(options.Dir, etcdDataDir)); err != nil {
			return nil, err
		}
	}
	e := &Embedded{client: options.Address.bind(s.ClientURL), quiet: new(atomic.Bool)}
	if err = e.start(options, s); err == nil {
		if err = e.awaitReady(ctx, options, s, creating); err != nil {
			err = errors.Join(err, e.Close())
		}
	}
	if err != nil {
		return nil, fmt.Errorf("start etcd member %s in %s: %w", s.Name, options.Dir, err)
	}
	return e, nil
}

// start opens the ports and starts etcd behind them.
func (e *Embedded) start(options EmbeddedOptions, s memberConfig) (err error) {
	if e.ports, err = listenOnPorts(e.client.listen, options.Address.bind(s.PeerURL).listen, options.Security); err != nil {
		return err
	}
	if e.etcd, err = startEtcd(etcdConfig(options, s, e)); err != nil {
		e.ports.closeListeners()
		return err
	}
	e.ports.serve(e.etcd.Server, clusterID(options.ClusterID))
	return nil
}

// awaitReady completes the start of a member, and records that it has run.
func (e *Embedded) awaitReady(ctx context.Context, options EmbeddedOptions, s memberConfig, creating bool) error {
	server := e.etcd.Server
	raft, err := raftTransport(server)
	if err != nil {
		return err
	}
	e.redirecting.Go(func() { redirectPeers(server, raft, options) })
	markServed := func() error {
		s.Served = true
		return writeMemberConfig(filepath.Join(options.Dir, memberFile), s)
	}
	if !s.Served && !creating {
		if err := markServed(); err != nil {
			return err
		}
	}
	select {
	case <-server.ReadyNotify():
		if creating {
			return markServed()
		}
	case <-server.StopNotify():
		return errors.New("it stopped during startup: either it was removed from the etcd cluster, or the log shows the cause")
	case <-ctx.Done():
		if creating {
			return context.Cause(ctx)
		}
		options.Logger.Info("etcd member is waiting for a quorum", "name", s.Name)
	}
	return nil
}

// startEtcd calls embed.StartEtcd and converts a panic or a fatal log entry into an error, so that
// the node survives. A fatal entry ends the calling goroutine (see fatalHook), so the call runs on
// its own goroutine.
func startEtcd(config *embed.Config) (etcd *embed.Etcd, err error) {
	ended := make(chan struct{})
	err = fmt.Errorf("%w: etcd aborted its startup: see the log for the cause", errDataDamaged)
	go func() {
		defer close(ended)
		defer func() {
			if cause := recover(); cause != nil {
				err = fmt.Errorf("%w: etcd panicked during startup: %v", errDataDamaged, cause)
			}
		}()
		etcd, err = embed.StartEtcd(config)
	}()
	<-ended
	return etcd, err
}

// stopped reports whether the member has stopped by itself, because it was removed from the etcd
// cluster or cannot write its WAL.
func (e *Embedded) stopped() bool {
	select {
	case <-e.etcd.Server.StopNotify():
		return true
	default:
		return e.failed.Load()
	}
}

// Endpoints returns the member's advertised client URL.
func (e *Embedded) Endpoints() []string { return []string{e.client.advertised.String()} }

// Close stops the member. It remains part of the etcd cluster, whose other members treat it as
// down.
func (e *Embedded) Close() error {
	e.once.Do(func() {
		e.quiet.Store(true)
		if e.failed.Load() {
			e.closeFailed()
		} else {
			e.stop()
		}
	})
	return nil
}

func (e *Embedded) stop() {
	e.ports.stopClients()
	e.etcd.Close()
	e.ports.stopPeers()
	e.ports.serving.Wait()
	e.redirecting.Wait()
}

// recoverPanic is a gRPC interceptor that converts a panic in etcd into an error. A removed member
// panics if it receives a Status request before it stops, and that must not crash the node.
func recoverPanic(ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (reply any, err error) {
	defer func() {
		if cause := recover(); cause != nil {
			reply, err = nil, status.Errorf(codes.Unavailable, "etcd: %v", cause)
		}
	}()
	return handle(ctx, request)
}

// shrinkWALSegments reduces the 64 MB that etcd preallocates for each WAL segment. etcd offers this
// only as a process-wide variable.
var shrinkWALSegments = sync.OnceFunc(func() { wal.SegmentSizeBytes = 4 << 20 })

// etcdConfig returns the configuration of a member. It is sized for one value of a few hundred KB
// that changes a few times a day.
func etcdConfig(options EmbeddedOptions, s memberConfig, e *Embedded) *embed.Config {
	shrinkWALSegments()
	c := embed.NewConfig()
	c.Dir, c.Name = filepath.Join(options.Dir, "etcd"), s.Name
	c.ListenClientUrls, c.ListenPeerUrls = nil, nil // see ports
	c.AdvertiseClientUrls, c.AdvertisePeerUrls = []url.URL{parseURL(s.ClientURL)}, []url.URL{parseURL(s.PeerURL)}
	c.InitialCluster, c.ClusterState = s.Name+"="+s.PeerURL, embed.ClusterStateFlagNew
	if s.Join != "" {
		c.InitialCluster, c.ClusterState = s.Join, embed.ClusterStateFlagExisting
	}
	if options.Security != nil {
		c.PeerTLSInfo = tlsInfo(options.Security)
	}
	c.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zapLogger(options.Logger, e.quiet).WithOptions(zap.WithFatalHook(fatalHook{&e.failed})))
	c.LogLevel = "warn"
	c.MaxLearners = 2 // see stepPromotePair
	// Changes are rare, and a busy machine must not lose its leader.
	c.TickMs, c.ElectionMs = 250, 2500
	c.SnapshotCount, c.SnapshotCatchUpEntries = 500, 50 // both keep values in memory
	c.QuotaBackendBytes = 256 << 20
	c.AutoCompactionMode, c.AutoCompactionRetention = embed.CompactorModeRevision, "50"
	return c
}
