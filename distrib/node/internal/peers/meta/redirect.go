package meta

import (
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// etcd keeps its members' peer URLs in its replicated state, so changing one needs a quorum. If a
// majority of the members move at once, that quorum never forms. Members therefore move in two
// steps:
//
//  1. The nodes report their members' current URLs to each other, and redirectPeers points the
//     local Raft transport at them. That changes no stored state, and lets a quorum form.
//  2. Each node then updates its own member's stored URL in Reconcile.
//
// A wrong URL is harmless, because etcd rejects messages for another member or cluster. Rewriting
// the member list on disk is no alternative, because the replay of the log would undo it.

const redirectInterval = 250 * time.Millisecond

// redirectPeers keeps the member's Raft transport pointed at the current URLs of the other members,
// until the member stops.
func redirectPeers(server *etcdserver.EtcdServer, transport rafthttp.Transporter, o EmbeddedOptions) {
	redirected := map[types.ID]bool{}
	for {
		for _, m := range server.Cluster().Members() {
			// Repeat the redirection, because etcd resets the URL when it replays its log.
			current := o.locate(m.PeerURLs[0]).PeerURL
			moved := current != m.PeerURLs[0]
			if moved || redirected[m.ID] {
				transport.UpdatePeer(m.ID, []string{current})
			}
			redirected[m.ID] = moved
		}
		select {
		case <-time.After(redirectInterval):
		case <-server.StopNotify():
			return
		}
	}
}
