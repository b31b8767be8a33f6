package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
)

// An etcd member that was restored from an old copy has forgotten Raft votes and log entries. A
// node therefore starts its member only once a majority of the members, counting its own, have
// answered Hello without showing the directory to be stale. No timeout ends the wait.
//
//  1. findCluster asks all nodes once. Without a majority, it opens the metadata store with the
//     member held back, and continues with the cached topology.
//  2. startIncarnation checks the replies that reported the node's last incarnation.
//  3. If the member is still held, the node serves without it and pollEtcdMembers keeps asking.
//  4. If a later reply shows the directory to be stale, the node marks its store and stops. The
//     next start moves the store and the member aside.
//
// The wait does not delay etcd, which needs the same majority. Nodes answer Hello from their own
// directory as soon as they listen, so members that all wait at once do not deadlock. A forced
// recovery discards a held member like any other.

// etcdWaitLogTicks is the number of ticks between two warnings about a held member.
const etcdWaitLogTicks = 30

var errStartedFromOldCopy = errors.New("this node started from an old copy of its directory, and may have served outdated data: " +
	"start it again, and it will rebuild from the other replicas")

// checkEtcdMajority returns an error unless the named node and the senders of replies are a
// majority of the etcd members. The list in t lags behind etcd, so a node that reports a member
// counts even if it is not listed. A node that does not know the caller has not answered.
func checkEtcdMajority(self string, t *core.Topology, replies []*helloReply) error {
	silent, answered := t.EtcdVoters(), map[string]bool{self: true}
	for _, h := range replies {
		if name := h.Self.GetName(); h.KnownId != 0 && (h.EtcdPeerUrl != "" || slices.Contains(silent, name)) {
			answered[name] = true
		}
	}
	silent = slices.DeleteFunc(silent, func(name string) bool { return answered[name] })
	if len(answered) > len(silent) {
		return nil
	}
	return fmt.Errorf("this node's etcd member starts once a majority of the %d members has answered: no answer from %s",
		len(answered)+len(silent), strings.Join(silent, ", "))
}

// EtcdGate holds back the node's etcd member until a majority of the members has answered.
type EtcdGate struct {
	name     string // of this node
	external bool   // Options.ExternalEtcd
	metadata Metadata
	logger   *slog.Logger

	reason atomic.Pointer[error] // the latest reason to hold the member, or nil
}

// Reason returns the reason why the node is holding back its etcd member, or nil if it is not.
func (g *EtcdGate) Reason() error {
	if reason := g.reason.Load(); reason != nil && g.metadata.Held() {
		return *reason
	}
	return nil
}

// hold reports whether the node has an etcd member that must not start yet, and records the reason.
// t may be nil.
func (g *EtcdGate) hold(t *core.Topology, replies []*helloReply) bool {
	if t == nil || g.external || !g.metadata.HasMember() {
		return false
	}
	reason := checkEtcdMajority(g.name, t, replies)
	if reason != nil {
		g.reason.Store(&reason)
	}
	return reason != nil
}

// release starts a held member if the replies make a majority of the members in t. The caller must
// first move the member aside if they show it to be stale.
func (g *EtcdGate) release(ctx context.Context, t *core.Topology, replies []*helloReply) {
	if g.Reason() != nil && !g.hold(t, replies) {
		g.logger.Info("a majority of the etcd members has answered; starting this node's member")
		logError(g.logger, "failed to start this node's etcd member", g.metadata.Release(ctx))
	}
}

// pollEtcdMembers returns the background duty that ends the wait of a held member.
func (s *Server) pollEtcdMembers() func(context.Context) {
	ticks := 0
	return func(ctx context.Context) {
		if s.EtcdGate.Reason() == nil {
			return
		}
		t := s.View().Topology
		replies, _ := s.Peers.helloAll(ctx, s.Peers.peerAddrs(t), t.ClusterID, false) // EtcdGate.Reason names the silent members
		if slices.ContainsFunc(replies, s.showsLostIncarnation) {
			s.opts.Halt(errors.Join(errStartedFromOldCopy, recovery.MarkStale(s.Store())))
			return
		}
		// Until a starting peer sends its topology, the incarnation that it knows may be the
		// running one or a lost one with the same number.
		s.EtcdGate.release(ctx, s.Topology(), slices.DeleteFunc(replies, func(h *helloReply) bool {
			return h.KnownIncarnation > s.stored.Incarnation && h.topology == nil && h.Gossip == ""
		}))
		ticks++
		if reason := s.EtcdGate.Reason(); reason != nil && ticks%etcdWaitLogTicks == 0 {
			s.opts.Logger.Warn("serving from the cached topology; start the other etcd members, or run kvctl cluster recover if they are lost for good",
				"error", reason)
		}
	}
}

// showsLostIncarnation reports whether a reply to a running node with a held member shows that the
// node started from an old copy. Peers may have heard of the running incarnation, but no topology
// has it, because recordStart waits for the member.
func (s *Server) showsLostIncarnation(h *helloReply) bool {
	if s.stored.Identity == nil { // the store was empty, so it does not date the member
		return false
	}
	self := s.Self()
	return h.KnownIncarnation > self.Incarnation || (h.topology != nil && newView(h.topology, 0).Members[self.ID].Incarnation > s.stored.Incarnation)
}
