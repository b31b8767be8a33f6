package node

import (
	"context"
	"net/http"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console/query"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/history"
)

// consoleNode implements console.Node.
type consoleNode struct{ n *Node }

func (c consoleNode) ID() uint64                 { return c.n.server.Self().ID }
func (c consoleNode) Topology() *core.Topology   { return c.n.view().Topology }
func (c consoleNode) KV() api.KVServer           { return c.n.server.Service }
func (c consoleNode) History() *history.Recorder { return c.n.history }

func (c consoleNode) Down(node uint64) bool {
	return node != c.ID() && c.n.server.Gossip.Liveness(node) == core.Down
}

func (c consoleNode) Placement() *ring.View {
	v, release := c.n.server.Rebalancer.View()
	release() // the console only displays the view, so a rebalance need not wait for it
	return v
}

func (c consoleNode) Now() time.Time {
	now, _ := c.n.server.Time.Now() // the health page reports a skewed clock
	return now.Earliest
}

func (c consoleNode) Query(ctx context.Context, q *query.Request) (*query.Response, error) {
	addr, known := c.n.server.Peers.AddrOf(q.GetCallee())
	if !known {
		return nil, status.Error(codes.Unavailable, "the node has no address")
	}
	conn, err := c.n.conns.get(addr, c.n.cfg)
	if err != nil {
		return nil, err
	}
	return query.NewConsoleClient(conn).Query(metadata.AppendToOutgoingContext(ctx, api.ClusterHeader, c.n.ClusterID()), q)
}

func (c consoleNode) Status(ctx context.Context, q *api.StatusRequest) (*api.StatusResponse, error) {
	return clusterServer{Node: c.n}.Status(ctx, q)
}

func (c consoleNode) Plan(r *http.Request, q *api.PlanRequest) (*api.PlanResponse, error) {
	audit := c.n.newAuditEntry(api.Cluster_Plan_FullMethodName, certs.PeerOf(r.Context()), r.RemoteAddr)
	_ = audit.received(q, nil) // returns its second argument
	response, err := c.n.server.Rebalancer.Plan(r.Context(), q)
	audit.finish(err)
	return response, err
}

func (c consoleNode) Top(ctx context.Context, q *api.TopRequest) (*api.TopResponse, error) {
	return c.n.server.Service.Top(ctx, q)
}

func (c consoleNode) Read(ctx context.Context, q *core.ReadRequest) (*core.ReadReply, error) {
	return c.n.server.Handler.Read(ctx, q)
}

func (c consoleNode) Storage() console.Storage {
	sample := c.n.storage.Load()
	m := &sample.engine
	s := console.Storage{
		Millis: sample.at.UnixMilli(), DiskBytes: m.Space.Disk, BlobBytes: m.Space.Blobs,
		MemtableBytes: m.Memtables.ActiveBytes + m.Memtables.SealedBytes, UserBytes: m.WriteStats.UserBytes,
		Flushes: m.Compaction.Flushes, Compactions: m.Compaction.Compactions, Moves: m.Compaction.Moves,
		Running: m.Compaction.Running, DebtBytes: m.Compaction.Debt, Stalls: m.Stalls.Count, StallCause: m.Stalls.CurrentCause,
	}
	for _, l := range m.Levels {
		s.Levels = append(s.Levels, console.Level{Tables: l.Tables, Bytes: l.Bytes, Score: l.Score})
	}
	for _, row := range m.WriteStats.Rows {
		s.Written = append(s.Written, console.Written(row))
	}
	return s
}
