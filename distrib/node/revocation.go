package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// The revocation of a node's certificate takes effect in these steps. Each follows from the
// topology alone, so a restart loses none of them.
//
//  1. Revoke checks that etcd has a quorum without the node, and adds the entry to the topology.
//  2. Each node that sees the entry closes its connections with that certificate, including those
//     of Raft in both directions. If the revoked node was etcd's leader, the others elect one.
//  3. reconcileEtcd removes the node's etcd member, and another node takes its place.
//  4. rotateAfterRevocation replaces the gossip key.
//
// A node that records a new certificate in the topology may have an etcd member again.

// maxRevocations bounds the size of a topology, which lists all revocations.
const maxRevocations = 4096

// revocationList holds every revocation that the node has seen in any topology, and keeps them in a
// file. The cached topology is not enough, because a forced recovery may replace it with an older
// one.
type revocationList struct {
	refusedSerial atomic.Value // a string; see noteRefusal

	mu      sync.Mutex // guards the fields below and the file
	list    []core.Revocation
	known   map[certs.Revocation]bool
	unsaved bool // the file lacks some of list
}

func (v *revocationList) has(r core.Revocation) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.known[selector(r)]
}

func selector(r core.Revocation) certs.Revocation {
	return certs.Revocation{Serial: r.Serial, Client: r.Client}
}

func (n *Node) revocationsPath() string { return filepath.Join(n.cfg.Dir, "revoked") }

// loadRevocations enforces the saved revocations. It must run before the node listens.
func (n *Node) loadRevocations(context.Context) error {
	n.revoked.known = map[certs.Revocation]bool{}
	b, err := vfs.ReadExpendable(vfs.OS(nil), n.revocationsPath(), math.MaxInt64)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var saved []core.Revocation
	if err := json.Unmarshal(b, &saved); err != nil {
		n.cfg.Logger.Warn("the list of revoked certificates is damaged; restoring it from the topology", "file", n.revocationsPath(), "error", err)
	}
	n.enforce(saved)
	n.revoked.unsaved = false
	return nil
}

// enforce makes the node refuse the certificates in list, and closes their connections.
func (n *Node) enforce(list []core.Revocation) {
	v := &n.revoked
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, r := range list {
		if v.known[selector(r)] {
			continue
		}
		v.known[selector(r)], v.list, v.unsaved = true, append(v.list, r), true
		if s := n.cfg.security; s != nil {
			s.Revoke(selector(r))
			if selector(r).Matches(s.Identity()) {
				n.logOwnRevocation(r.Serial)
			}
		}
	}
}

// saveRevocations writes the file if it is out of date. The background loop retries a failure.
func (n *Node) saveRevocations(context.Context) {
	v := &n.revoked
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.unsaved {
		return
	}
	b, _ := json.Marshal(v.list) // cannot fail: the fields are strings and numbers
	err := vfs.WriteFileAtomic(n.revocationsPath(), b)
	if v.unsaved = err != nil; v.unsaved {
		n.cfg.Logger.Error("failed to save the list of revoked certificates", "error", err)
	}
}

// adoptRevocations implements server.Options.OnTopology.
func (n *Node) adoptRevocations(t *core.Topology) {
	n.enforce(t.Revoked)
	n.saveRevocations(context.Background())
}

// noteRefusal checks whether err, from a call to another node, says that the certificate which this
// node presented is revoked. A revoked node may learn that in no other way, because it receives no
// more topologies.
func (n *Node) noteRefusal(presented *certs.Identity, err error) {
	if presented != nil && status.Code(err) == codes.Unauthenticated {
		if serial := presented.Serial; n.revoked.refusedSerial.Swap(serial) != serial {
			n.logOwnRevocation(serial)
		}
	}
}

func (n *Node) logOwnRevocation(serial string) {
	n.cfg.Logger.Error("this node's certificate is revoked, so the other nodes refuse it; replace it with one from kvctl cert create-node", "serial", serial)
}

// isRevoked reports whether the node knows that its own certificate is revoked.
func (n *Node) isRevoked() bool {
	if n.cfg.security == nil {
		return false
	}
	id := n.cfg.security.Identity()
	return n.revoked.refusedSerial.Load() == id.Serial || n.cfg.security.CheckRevoked(id) != nil
}

// serial implements server.Options.Serial.
func (n *Node) serial() string {
	if n.cfg.security == nil {
		return ""
	}
	return n.cfg.security.Identity().Serial
}

// accessServer implements api.AccessServer.
type accessServer struct {
	api.UnimplementedAccessServer
	*Node
}

// Revoke implements api.AccessServer.
func (s accessServer) Revoke(ctx context.Context, q *api.Revocation) (*api.RevokeResponse, error) {
	r, err := revocationFromAPI(q)
	switch {
	case err != nil:
		return nil, status.Error(codes.InvalidArgument, err.Error())
	case s.cfg.security == nil:
		return nil, status.Error(codes.FailedPrecondition, "this node runs without TLS, so it checks no certificates: turn on TLS first")
	case selector(r).Matches(certs.PeerOf(ctx)):
		return nil, status.Error(codes.FailedPrecondition, "a caller cannot revoke its own certificate: use an admin certificate with another name")
	}
	var refused error
	err = s.server.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		if i := slices.IndexFunc(t.Revoked, func(o core.Revocation) bool { return selector(o) == selector(r) }); i >= 0 {
			r = t.Revoked[i]
			return nil
		}
		next := *t
		next.Revoked = append(slices.Clone(t.Revoked), r)
		next.Epoch++
		if refused = s.checkRevocation(ctx, &next, r); refused != nil {
			return nil
		}
		return &next
	})
	switch {
	// The revocation may close the connection to the etcd member that was about to acknowledge it.
	case err != nil && !s.revoked.has(r):
		return nil, status.Error(codes.Unavailable, err.Error())
	case refused != nil:
		return nil, status.Error(codes.FailedPrecondition, refused.Error())
	}
	v := s.view()
	return &api.RevokeResponse{Revocation: revocationToAPI(r), Unconfirmed: s.awaitNodes(ctx, v, s.trustedPeers(v))}, nil
}

// checkRevocation returns an error if next, which adds r, must not be stored. It runs inside the
// update, so that two revocations cannot each count on the vote of the other's node.
func (n *Node) checkRevocation(ctx context.Context, next *core.Topology, r core.Revocation) error {
	if len(next.Revoked) > maxRevocations {
		return fmt.Errorf("the cluster already has %d revocations, which is the limit: replace the CA to invalidate further certificates", maxRevocations)
	}
	var owner string
	var revoked []string
	for _, m := range slices.Concat(next.Members, next.Joining) {
		if next.IsRevoked(m) {
			revoked = append(revoked, m.Name)
			if m.Serial == r.Serial {
				owner = m.Name
			}
		}
	}
	if owner == "" {
		return nil
	}
	if err := n.meta.store.CheckQuorumWithout(ctx, revoked); err != nil {
		return fmt.Errorf("node %s uses this certificate, and %w; first start the other members, or give %[1]s a new certificate "+
			"(docs/operating/security.md#revoke-a-node)", owner, err)
	}
	return nil
}

// trustedPeers returns the other nodes whose certificates are not revoked.
func (n *Node) trustedPeers(v *server.View) []core.Member {
	return slices.DeleteFunc(v.Others(n.server.Self().ID), v.Topology.IsRevoked)
}

// Revoked implements api.AccessServer.
func (s accessServer) Revoked(context.Context, *api.RevokedRequest) (*api.RevokedResponse, error) {
	s.revoked.mu.Lock()
	defer s.revoked.mu.Unlock()
	response := &api.RevokedResponse{}
	for _, r := range s.revoked.list {
		response.Revocations = append(response.Revocations, revocationToAPI(r))
	}
	return response, nil
}

func revocationFromAPI(q *api.Revocation) (r core.Revocation, err error) {
	r = core.Revocation{Client: q.Client, Millis: time.Now().UnixMilli()}
	switch {
	case (q.Serial == "") == (q.Client == ""):
		err = fmt.Errorf("serial is %.80q and client is %.80q, want exactly one of them", q.Serial, q.Client)
	case q.Serial != "":
		r.Serial, err = certs.ParseSerial(q.Serial)
	default:
		err = certs.CheckName(q.Client)
	}
	return r, err
}

func revocationToAPI(r core.Revocation) *api.Revocation {
	return &api.Revocation{Serial: r.Serial, Client: r.Client, TimeMs: r.Millis}
}
