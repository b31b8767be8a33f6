package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/script"
)

// redisServer is a node's server for the Redis protocol. It has no listener if Config.RESP is
// empty.
type redisServer struct {
	listener  net.Listener
	addr      string
	server    *resp.Server // nil until the node can serve clients
	flushes   resp.FlushTable
	fallbacks atomic.Int64 // see resp.Options.OnFallback
}

// listenRESP opens the port early, so that a node with a wrong address fails before it joins.
func (n *Node) listenRESP(ctx context.Context) error {
	n.redis.flushes.RecordStart() // even without a port, the node answers for its silent peers
	if n.cfg.RESP == "" {
		return nil
	}
	l, err := net.Listen("tcp", n.cfg.RESP)
	if err != nil {
		return fmt.Errorf("listen for the Redis protocol on %s: %w", n.cfg.RESP, err)
	}
	n.onClose(func() error {
		_ = l.Close() // the server may have closed it
		return nil
	})
	n.redis.listener = admission.Limit(l, admission.Limits{Unauthenticated: maxUnauthenticated, Authenticated: n.cfg.MaxConnections})
	n.redis.addr = cmp.Or(n.cfg.RESPAdvertise, n.cfg.advertised(ctx, l.Addr().String()))
	return nil
}

// startRESP starts to serve Redis clients. The node must be ready.
func (n *Node) startRESP() {
	r := &n.redis
	if r.listener == nil {
		return
	}
	r.server = resp.New(n.respOptions())
	endpoints, _ := n.redisEndpoints(map[uint64]time.Time{})
	r.server.SetEndpoints(endpoints)
	n.server.Every(nil, n.maintainRedisEndpoints)
	n.serving.Go(func() { r.server.Serve(r.listener) })
	n.onClose(func() error {
		r.stop()
		return nil
	})
}

func (n *Node) respOptions() resp.Options {
	c := &n.cfg
	return resp.Options{
		Service: n.server.Service, AdmitCommand: n.server.Service.AdmitCommand, Memory: n.memory, Security: c.security, Logger: c.Logger,
		ScriptWorker: c.ScriptWorker, ScriptMemory: c.memoryPlan.script, AllowFlush: c.RESPAllowFlush,
		OrderedPipelines: c.RESPOrderedPipelines, CreateNamespace: n.createRedisNamespace,
		Transactor: n.server.Service, OnFallback: func() { n.redis.fallbacks.Add(1) },
		Cluster: flushCluster{n}, Flushes: &n.redis.flushes,
		Namespaces: func() core.Namespaces { return n.view().Topology.Namespaces },
		Now: func() (time.Time, error) {
			now, err := n.server.Time.Now()
			return now.Latest, err
		},
	}
}

// stop answers the commands in flight, and closes all connections. Further calls do nothing.
func (r *redisServer) stop() {
	if r.server != nil {
		r.server.Close()
	}
}

// RESPAddr returns the advertised host:port at which the node serves the Redis protocol, or "" if
// it does not.
func (n *Node) RESPAddr() string { return n.redis.addr }

// ServeScripts is the main function of the program in [Config.ScriptWorker]. It runs Lua scripts
// for the node that has started the process, and returns when that node closes standard input. It
// ends the process if a script exceeds its limit on time or memory. The limits apply to the whole
// process, so it should do nothing else.
func ServeScripts() error { return script.Serve() }
