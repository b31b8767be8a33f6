package node

import (
	"context"
	"crypto/tls"
	"net/http"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
)

// httpShutdownTimeout limits how long a stopping node waits for HTTP requests.
const httpShutdownTimeout = time.Second

// startHTTP creates the metrics registry and starts the configured HTTP servers. They also run
// while the node is starting and draining.
func (n *Node) startHTTP(ctx context.Context) (err error) {
	n.registry = observe.NewRegistry()
	n.operations = observe.NewOperations(n.registry)
	if n.metricsAddr, err = n.serveHTTP(ctx, n.cfg.Metrics, nil, n.guardMetrics); err != nil {
		return err
	}
	var config *tls.Config
	if n.cfg.security != nil {
		config = n.cfg.security.ServerTLS()
	}
	n.httpAddr, err = n.serveHTTP(ctx, n.cfg.HTTP, config, func(monitoring http.Handler) http.Handler { return n.guardHTTP(monitoring, n.webHandler()) })
	return err
}

// serveHTTP starts a server unless listen is empty, and returns its advertised address.
func (n *Node) serveHTTP(ctx context.Context, listen string, config *tls.Config, guard func(http.Handler) http.Handler) (string, error) {
	if listen == "" {
		return "", nil
	}
	s, err := observe.Start(observe.Options{
		Listen: listen, TLS: config, MaxConnections: n.cfg.MaxConnections, Registry: n.registry, Logger: n.cfg.Logger,
		Problems: n.localProblems, CaughtUp: n.catchUp.err, Guard: guard,
		HidesKeys: func(r *http.Request) bool { return !certs.PeerOf(r.Context()).CanAdminister() },
	})
	if err != nil {
		return "", err
	}
	n.onClose(func() error {
		ctx, cancel := context.WithTimeout(context.Background(), httpShutdownTimeout)
		defer cancel()
		return s.Close(ctx)
	})
	return n.cfg.advertised(ctx, s.Addr()), nil
}

// HTTPAddr returns the advertised host:port of the node's HTTP server, or "" if it has none.
func (n *Node) HTTPAddr() string { return n.httpAddr }

// MetricsAddr returns the advertised host:port of Config.Metrics, or "" if that is not set.
func (n *Node) MetricsAddr() string { return n.metricsAddr }

// registerMetrics registers the metrics of the components.
func (n *Node) registerMetrics() {
	s := observe.Sources{
		Hints: func() (list []observe.Hints) {
			backlogs := n.server.Hints.Backlogs()
			for _, c := range n.server.Hints.Counts() {
				h := observe.Hints{Target: n.server.NameOf(c.Target), Stored: c.Stored, Delivered: c.Delivered, Rejected: c.Rejected}
				if i := slices.IndexFunc(backlogs, func(k hint.Backlog) bool { return k.Target == c.Target }); i >= 0 {
					h.Bytes, h.Oldest = backlogs[i].Bytes, time.Since(backlogs[i].Oldest)
				}
				list = append(list, h)
			}
			return list
		},
		DirtySlots: n.server.Dirty.Count,
		Clock:      n.clockMetrics,
		Epoch:      func() uint64 { return n.view().Topology.Epoch },
		Members: func() map[core.Liveness]int {
			counts := map[core.Liveness]int{}
			for id := range n.view().Members {
				if id == n.server.Self().ID {
					counts[core.Up]++
				} else {
					counts[n.server.Gossip.Liveness(id)]++
				}
			}
			return counts
		},
		Storage:              func() observe.Storage { return n.freshStorage().metrics() },
		Health:               n.healthMetrics,
		SuppressedLogs:       n.cfg.logLimiter.Suppressed,
		GRPCBytes:            func() int64 { return admission.Traffic(n.listener) },
		PeerRequests:         n.peers.Received,
		RejectedPeerRequests: n.peers.Rejected,
		Load:                 func() observe.Load { return observe.Load(n.server.Quorum.Load()) },
		Versions: func() (int64, float64) {
			return n.server.Data.ValuesLoaded(), n.server.Data.Versions.Unindexed().Share()
		},
		ReplicaReads:   n.server.Handler.ReplicaReads,
		ReadReplicas:   n.server.Service.ReadReplicas,
		Transactions:   func() observe.Transactions { return observe.Transactions(n.server.Txn.Stats()) },
		RedisFallbacks: n.redis.fallbacks.Load,
		Watches:        func() observe.Watches { return observe.Watches(n.server.Watches.Stats()) },
	}
	if n.cfg.security != nil {
		s.CertificateExpiry = func() time.Time {
			at, _ := n.cfg.security.Expiry()
			return at
		}
	}
	observe.Register(n.registry, s)
}
