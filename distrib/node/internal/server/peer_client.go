package server

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

const (
	// helloTimeout limits each Hello call.
	helloTimeout = time.Second
	// startContacts is the number of nodes that a starting node calls in a large cluster.
	startContacts = 16
)

// PeerClient calls Hello and Stage on the other nodes. It records the addresses that they report,
// and the conflicts with other clusters. It may be used before and during Start.
type PeerClient struct {
	node interface {
		membership
		knownView() *View
	}
	network  Network
	metadata Metadata
	etcd     *EtcdGate
	election *election
	join     []string // as in Options
	sched    sched.Scheduler
	logger   *slog.Logger

	book     addressBook
	conflict atomic.Pointer[conflict] // the latest one, or nil
}

func (p *PeerClient) recordContact(m *api.Member, etcdPeerURL, etcdClientURL string) {
	if m.GetName() != p.node.Self().Name {
		p.book.record(memberFromAPI(m), core.EtcdMember{PeerURL: etcdPeerURL, ClientURL: etcdClientURL})
	}
}

// isSelf reports whether a reply came from this node, which an address in Options.Join may lead to.
func (p *PeerClient) isSelf(h *helloReply) bool {
	return h.Self.GetName() == p.node.Self().Name && h.Self.GetAddr() == p.node.Self().Addr
}

// helloReply is a peer's response to Hello, with the topology decoded.
type helloReply struct {
	*api.HelloResponse
	topology *core.Topology // nil unless the peer has a later epoch than the request's KnownEpoch
	addr     string         // the address that was dialed
	serial   string         // see Network.Hello
}

// hello introduces this node to the node at addr. If started is true, the peer also records this
// node's new incarnation.
func (p *PeerClient) hello(ctx context.Context, addr, cluster string, started bool) (*helloReply, error) {
	ctx, cancel := p.sched.WithTimeout(ctx, helloTimeout)
	defer cancel()
	etcd := p.metadata.Member()
	q := &api.HelloRequest{
		ClusterId: cluster, Self: MemberToAPI(p.node.Self()), Started: started, Callee: p.nameAt(addr), Vote: p.election.ownVote(),
		EtcdPeerUrl: etcd.PeerURL, EtcdClientUrl: etcd.ClientURL,
	}
	// A held member needs the topologies of the voters, whose incarnations change within an epoch.
	if v := p.node.View(); v != nil && (p.etcd.Reason() == nil || !slices.Contains(v.Topology.EtcdVoters(), q.Callee)) {
		q.KnownEpoch = v.Topology.Epoch
	}
	response, serial, err := p.network.Hello(ctx, addr, q)
	if err != nil {
		switch status.Code(err) {
		case codes.AlreadyExists:
			p.noteConflict("%s at %s runs in another cluster", q.Callee, addr)
			fallthrough
		case codes.FailedPrecondition:
			p.logger.Warn("ignoring a node that does not belong to this cluster", "addr", addr, "error", err)
		}
		return nil, fmt.Errorf("%s: %w", addr, err)
	}
	if cluster != "" && response.ClusterId == cluster {
		p.recordContact(response.Self, response.EtcdPeerUrl, response.EtcdClientUrl)
	}
	h := &helloReply{HelloResponse: response, addr: addr, serial: serial}
	if len(response.Topology) > 0 {
		h.topology = &core.Topology{}
		if err := json.Unmarshal(response.Topology, h.topology); err != nil {
			return nil, fmt.Errorf("%s: decode topology: %w", addr, err)
		}
	}
	return h, nil
}

// nameAt returns the name of the member that has the given address, or "".
func (p *PeerClient) nameAt(addr string) string {
	if v := p.node.knownView(); v != nil {
		return v.index().nameAt[addr]
	}
	return ""
}

// helloAll calls hello on all addrs concurrently. It returns the replies of other nodes, and the
// joined errors.
func (p *PeerClient) helloAll(ctx context.Context, addrs []string, cluster string, started bool) (list []*helloReply, failed error) {
	var mu sync.Mutex // guards list and errs
	var errs []error
	var all sched.WaitGroup
	for _, addr := range addrs {
		all.Go(p.sched, func() {
			h, err := p.hello(ctx, addr, cluster, started)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				errs = append(errs, err)
			} else if !p.isSelf(h) {
				list = append(list, h)
			}
		})
	}
	all.Wait(p.sched)
	list, dropped := dropRevoked(list)
	errs = append(errs, dropped...)
	if cluster != "" {
		p.book.setSecondhand(list)
	}
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	return list, errors.Join(errs...)
}

// dropRevoked removes the replies of peers whose certificates any reply lists as revoked, because
// this node may have missed that revocation. If two peers list each other, it trusts neither.
func dropRevoked(list []*helloReply) (trusted []*helloReply, dropped []error) {
	listedBy := map[string]string{}
	for _, h := range list {
		if h.topology != nil {
			for _, r := range h.topology.Revoked {
				listedBy[r.Serial] = h.addr
			}
		}
	}
	for _, h := range list {
		if by, listed := listedBy[h.serial]; listed && h.serial != "" {
			dropped = append(dropped, fmt.Errorf("%s: the node at %s lists its certificate %s as revoked", h.addr, by, h.serial))
		} else {
			trusted = append(trusted, h)
		}
	}
	return trusted, dropped
}

// newestTopology returns the topology with the highest epoch among have and the replies, or nil if
// there is none. The etcd cluster can grow within an epoch, so a tie goes to the topology that
// lists more etcd members.
func newestTopology(have *core.Topology, list []*helloReply) *core.Topology {
	for _, h := range list {
		if t := h.topology; t != nil && (have == nil || cmp.Or(cmp.Compare(t.Epoch, have.Epoch), len(t.MetadataEndpoints)-len(have.MetadataEndpoints)) > 0) {
			have = t
		}
	}
	return have
}

// peerAddrs returns the addresses of the other nodes in t, which may be nil, the addresses that
// they may have moved to, and those in Options.Join.
func (p *PeerClient) peerAddrs(t *core.Topology) []string {
	if t == nil {
		return p.distinctAddrs(p.join)
	}
	var addrs []string
	for m := range nodesOf(t) {
		if m.Name != p.node.Self().Name {
			addrs = append(addrs, m.Addr)
		}
	}
	return p.distinctAddrs(addrs, p.book.candidates(t), p.join)
}

// startAddrs is like peerAddrs, but has only startContacts of the nodes of a large cluster. Each
// start begins with the same nodes, so they know the last incarnation even if the metadata store
// failed right after recording it. Later attempts move on to other nodes. v may be nil.
func (p *PeerClient) startAddrs(v *View, attempt int) []string {
	switch {
	case v == nil:
		return p.peerAddrs(nil)
	case len(v.Members) <= startContacts+1, p.metadata.HasMember(): // see checkEtcdMajority
		return p.peerAddrs(v.Topology)
	}
	return p.distinctAddrs(p.nextAddrs(v, attempt*startContacts), p.book.candidates(v.Topology), p.join)
}

// nextAddrs returns the addresses of startContacts members that follow this node in the order of
// their IDs, after skipping some.
func (p *PeerClient) nextAddrs(v *View, skip int) (addrs []string) {
	self := p.node.Self()
	if self.ID == 0 { // the node has not registered yet
		self, _ = v.ByName(self.Name)
	}
	for id := range v.membersAfter(self.ID, skip) {
		if addrs = append(addrs, v.Members[id].Addr); len(addrs) == startContacts {
			break
		}
	}
	return addrs
}

// distinctAddrs concatenates lists, without duplicates and without this node's address.
func (p *PeerClient) distinctAddrs(lists ...[]string) []string {
	seen := map[string]bool{p.node.Self().Addr: true}
	return slices.DeleteFunc(slices.Concat(lists...), func(addr string) bool {
		duplicate := seen[addr]
		seen[addr] = true
		return duplicate
	})
}

// QueryStage asks another node for its progress in the current rebalance. It fails if a different
// node has taken that node's address. It does not modify r.
func (p *PeerClient) QueryStage(ctx context.Context, m core.Member, r *api.StageRequest) (*api.StageResponse, error) {
	if addr, known := p.AddrOf(m.ID); known {
		m.Addr = addr
	}
	r = proto.CloneOf(r)
	r.Callee = m.ID
	return p.network.Stage(ctx, m.Addr, r)
}

// epochPollInterval is the polling interval of AwaitEpoch.
const epochPollInterval = 20 * time.Millisecond

// AwaitEpoch sends q to each node until epochOf its response reaches q.Epoch. It returns the names
// of the nodes that have failed, or are still behind when ctx ends.
func (p *PeerClient) AwaitEpoch(ctx context.Context, nodes []core.Member, q *api.StageRequest, epochOf func(*api.StageResponse) uint64) (late []string) {
	late = make([]string, len(nodes))
	var all sched.WaitGroup
	for i, m := range nodes {
		all.Go(p.sched, func() {
			for {
				r, err := p.QueryStage(ctx, m, q)
				if err == nil && epochOf(r) >= q.Epoch {
					return
				}
				if err != nil || sched.Sleep(ctx, p.sched, epochPollInterval) != nil {
					late[i] = m.Name
					return
				}
			}
		})
	}
	all.Wait(p.sched)
	return slices.DeleteFunc(late, func(name string) bool { return name == "" })
}
