package clienttest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/test/bufconn"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// redisNode adds a Redis server to a simulated node. It implements resp.Cluster.
type redisNode struct {
	*simulatedNode
	peers   map[uint64]*redisNode
	process atomic.Pointer[redisProcess]

	// These faults concern only the announcements that this node receives, which have their own
	// connections. A sender fails at once while it considers the node down.
	announcementDelay    atomic.Int64 // a time.Duration
	announcementsRefused atomic.Bool
}

// redisProcess is the state of a Redis server that a restart loses.
type redisProcess struct {
	server   *resp.Server
	listener *bufconn.Listener
	flushes  resp.FlushTable

	mu sync.Mutex
	// flushEnds has the time at which the process learned of the end of each announced flush. It is
	// zero until then.
	flushEnds map[uint64]time.Time
}

// noteAnnouncement records an announcement that the process sends or receives.
func (p *redisProcess) noteAnnouncement(q resp.Announcement) {
	p.mu.Lock()
	defer p.mu.Unlock()
	end := p.flushEnds[q.ID]
	if q.Ended && end.IsZero() {
		end = time.Now()
	}
	p.flushEnds[q.ID] = end
}

// knewOfFlushSince reports whether the process has known of an unfinished flush at or after t.
func (p *redisProcess) knewOfFlushSince(t time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, end := range p.flushEnds {
		if end.IsZero() || !end.Before(t) {
			return true
		}
	}
	return false
}

// startRedis starts a Redis server on each node.
func (s *simulatedCluster) startRedis() map[uint64]*redisNode {
	nodes := map[uint64]*redisNode{}
	for id, n := range s.nodes {
		nodes[id] = &redisNode{simulatedNode: n, peers: nodes}
		nodes[id].start()
		s.t.Cleanup(nodes[id].stop)
	}
	return nodes
}

func (n *redisNode) start() {
	p := &redisProcess{listener: bufconn.Listen(4 << 10), flushEnds: map[uint64]time.Time{}}
	p.server = resp.New(resp.Options{
		Service: n.service, Transactor: n.service, Cluster: n, Flushes: &p.flushes, AllowFlush: true,
		Memory: admission.NewBudget(service.DefaultMemory),
		Now:    func() (time.Time, error) { return n.time.Wall(), nil }, Namespaces: func() core.Namespaces { return simulatedNamespaces },
	})
	p.flushes.RecordStart()
	go p.server.Serve(p.listener)
	n.process.Store(p)
}

func (n *redisNode) stop() { n.process.Load().server.Close() }

func (n *redisNode) Tick() distrib.Timestamp    { return n.handler.Clock.Tick() }
func (n *redisNode) Time() *clockoffset.Monitor { return n.time }
func (n *redisNode) Ring() *ring.Ring           { return n.cluster.ring }

func (n *redisNode) LastRequest(from uint64) time.Time {
	return time.Unix(0, n.lastRequest[from].Load())
}

func (n *redisNode) Nodes() (self uint64, others []uint64) {
	for _, m := range n.cluster.members {
		others = append(others, m.Id)
	}
	return n.id, slices.DeleteFunc(others, func(id uint64) bool { return id == n.id })
}

// Send delivers a delayed announcement even if its sender no longer waits. Like gRPC, it starts
// the receiver's timeout on arrival.
func (n *redisNode) Send(ctx context.Context, to uint64, q resp.Announcement) (resp.Answer, error) {
	s, peer := n.cluster, n.peers[to]
	n.process.Load().noteAnnouncement(q)
	if peer.announcementsRefused.Load() {
		return resp.Answer{}, core.ErrUnreachable
	}
	deadline, _ := ctx.Deadline()
	timeout := time.Until(deadline)
	answers := make(chan resp.Answer, 1)
	if !s.cut[n.id][to].Load() {
		time.AfterFunc(simulatedHop+time.Duration(s.delay[n.id][to].Load()+peer.announcementDelay.Load()), func() {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			defer cancel()
			answer, err := peer.receive(ctx, q)
			if err == nil && !s.cut[to][n.id].Load() {
				time.AfterFunc(simulatedHop+time.Duration(s.delay[to][n.id].Load()), func() { answers <- answer })
			}
		})
	}
	select {
	case answer := <-answers:
		return answer, nil
	case <-ctx.Done():
		return resp.Answer{}, ctx.Err()
	}
}

func (n *redisNode) receive(ctx context.Context, q resp.Announcement) (resp.Answer, error) {
	p := n.process.Load()
	p.noteAnnouncement(q)
	return resp.Announcer{Cluster: n, Table: &p.flushes}.Receive(ctx, q)
}

// redisClient sends one command at a time to a node, and reconnects after a restart.
type redisClient struct {
	node             *redisNode
	level, namespace string
	conn             net.Conn // nil until the next command
	replies          *bufio.Reader
	moves            int // the number of opMove operations so far
}

// do returns a reply as text, and "" for a null.
func (c *redisClient) do(command string) (string, outcome, error) {
	if err := c.connect(); err != nil {
		return "", failed, err
	}
	reply, err := c.exchange(command)
	switch {
	case err == nil:
		return reply, succeeded, nil
	case c.conn == nil || strings.HasPrefix(err.Error(), "UNKNOWN"):
		return "", inDoubt, err
	}
	return "", failed, err
}

func (c *redisClient) connect() (err error) {
	if c.conn != nil {
		return nil
	}
	if c.conn, err = c.node.process.Load().listener.Dial(); err != nil {
		return err
	}
	c.replies = bufio.NewReader(c.conn)
	for _, command := range []string{fmt.Sprintf("CAMBIUM.NAMESPACE %q", c.namespace), "CAMBIUM.CONSISTENCY " + c.level} {
		if _, err := c.exchange(command); err != nil {
			c.close()
			return err
		}
	}
	return nil
}

func (c *redisClient) exchange(command string) (string, error) {
	var line string
	_, err := fmt.Fprintf(c.conn, "%s\r\n", command)
	if err == nil {
		line, err = c.replies.ReadString('\n')
	}
	if err == nil && line[0] == '$' && line[1] != '-' {
		line, err = c.replies.ReadString('\n')
	}
	switch line = strings.TrimSpace(line); {
	case err != nil:
		c.close()
		return "", err
	case line[0] == '-':
		return "", errors.New(line[1:])
	case line == "$-1":
		return "", nil
	}
	return strings.TrimLeft(line, "+:"), nil
}

func (c *redisClient) close() {
	if c.conn != nil {
		_ = c.conn.Close() // it is in memory
		c.conn = nil
	}
}
