package meta

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/config"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// tlsInfo returns the TLS settings with which a starting member dials its peers, until guardDials
// takes over. It verifies certs.NodeHost instead of the dialed host, so that a member can move.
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
	etcd        *etcdserver.EtcdServer
	raft        *rafthttp.Transport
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
	if err := surviveAbort(func() error { return e.startEtcd(options, s) }); err != nil {
		e.ports.closeListeners()
		return err
	}
	e.ports.serve(e.etcd, clusterID(options.ClusterID))
	return nil
}

// awaitReady completes the start of a member, and records that it has run.
func (e *Embedded) awaitReady(ctx context.Context, options EmbeddedOptions, s memberConfig, creating bool) error {
	server := e.etcd
	e.redirecting.Go(func() { redirectPeers(server, e.raft, options) })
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

// startEtcd creates and starts the server. It cannot use embed.StartEtcd, because guardDials must
// run between those two steps.
func (e *Embedded) startEtcd(options EmbeddedOptions, s memberConfig) error {
	c, err := etcdConfig(options, s, e)
	if err != nil {
		return err
	}
	if e.etcd, err = etcdserver.NewServer(c); err != nil {
		return err
	}
	e.raft, err = privateField[*rafthttp.Transport](e.etcd, "r", "transport")
	if err == nil {
		err = guardDials(e.etcd, e.raft, options.Security)
	}
	e.etcd.Start() // only a started server can be stopped
	if err != nil {
		e.etcd.HardStop()
	}
	return err
}

// surviveAbort calls start and converts a panic or a fatal log entry into an error, so that the
// node survives. A fatal entry ends the calling goroutine (see fatalHook), so the call runs on its
// own goroutine.
func surviveAbort(start func() error) (err error) {
	ended := make(chan struct{})
	err = fmt.Errorf("%w: etcd aborted its startup: see the log for the cause", errDataDamaged)
	go func() {
		defer close(ended)
		defer func() {
			if cause := recover(); cause != nil {
				err = fmt.Errorf("%w: etcd panicked during startup: %v", errDataDamaged, cause)
			}
		}()
		err = start()
	}()
	<-ended
	return err
}

// stopped reports whether the member has stopped by itself, because it was removed from the etcd
// cluster or cannot write its WAL.
func (e *Embedded) stopped() bool {
	select {
	case <-e.etcd.StopNotify():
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
		if e.stopped() {
			e.closeFailed()
		} else {
			e.stop()
		}
	})
	return nil
}

func (e *Embedded) stop() {
	e.ports.stopClients()
	// A leader first transfers its leadership, possibly to a member that is stopping too. Raft
	// abandons the transfer after an election timeout, but Stop would wait four times as long.
	timer := time.AfterFunc(e.etcd.Cfg.ElectionTimeout(), e.etcd.HardStop)
	e.etcd.Stop()
	timer.Stop()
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
func etcdConfig(options EmbeddedOptions, s memberConfig, e *Embedded) (c config.ServerConfig, err error) {
	shrinkWALSegments()
	d := embed.NewConfig()
	c = config.ServerConfig{
		Name: s.Name, DataDir: filepath.Join(options.Dir, etcdDataDir), NewCluster: s.Join == "",
		ClientURLs: types.URLs{parseURL(s.ClientURL)}, PeerURLs: types.URLs{parseURL(s.PeerURL)},
		Logger:      zapLogger(options.Logger, e.quiet).WithOptions(zap.WithFatalHook(fatalHook{&e.failed})),
		MaxLearners: 2, // see stepPromotePair
		// Changes are rare, and a busy machine must not lose its leader.
		TickMs: 250, ElectionTicks: 10,
		SnapshotCount: 500, SnapshotCatchUpEntries: 50, // both keep values in memory
		QuotaBackendBytes:  256 << 20,
		AutoCompactionMode: embed.CompactorModeRevision, AutoCompactionRetention: 50,

		// These are etcd's defaults.
		PreVote: d.PreVote, StrictReconfigCheck: d.StrictReconfigCheck, InitialElectionTickAdvance: d.InitialElectionTickAdvance,
		InitialClusterToken: d.InitialClusterToken, MaxSnapFiles: d.MaxSnapFiles, MaxWALFiles: d.MaxWalFiles, BackendFreelistType: bbolt.FreelistMapType,
		MaxTxnOps: d.MaxTxnOps, MaxRequestBytes: d.MaxRequestBytes, MaxConcurrentStreams: d.MaxConcurrentStreams,
		AuthToken: d.AuthToken, BcryptCost: d.BcryptCost, TokenTTL: d.AuthTokenTTL,
		CompactHashCheckTime: d.CompactHashCheckTime, DowngradeCheckTime: d.DowngradeCheckTime,
		WarningApplyDuration: d.WarningApplyDuration, WarningUnaryRequestDuration: d.WarningUnaryRequestDuration,
		V2Deprecation: d.V2Deprecation, ServerFeatureGate: d.ServerFeatureGate, Metrics: d.Metrics,
	}
	if options.Security != nil {
		c.PeerTLSInfo = tlsInfo(options.Security)
	}
	if !hasData(options.Dir) {
		c.InitialPeerURLsMap, err = types.NewURLsMap(cmp.Or(s.Join, s.Name+"="+s.PeerURL))
	}
	return c, err
}
