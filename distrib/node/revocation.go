package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/meta"
)

// maxRevocations bounds the size of a topology, which lists all revocations.
const maxRevocations = 4096

// revocationList holds every revocation that the node has seen in any topology, and keeps them in a
// file. The cached topology is not enough: it omits topologies that came from peers while etcd was
// down, and a forced recovery may replace it with an older one.
type revocationList struct {
	mu            sync.Mutex // guards the fields below and the file
	list          []core.Revocation
	known         map[certs.Revocation]bool
	unsaved       bool   // the file lacks some of list
	refusedSerial string // see noteRefusal
}

func selector(r core.Revocation) certs.Revocation {
	return certs.Revocation{Serial: r.Serial, Client: r.Client}
}

func (n *Node) revocationsPath() string { return filepath.Join(n.cfg.Dir, "revoked") }

// loadRevocations enforces the saved revocations. It must run before the node listens.
func (n *Node) loadRevocations(context.Context) error {
	n.revoked.known = map[certs.Revocation]bool{}
	b, err := os.ReadFile(n.revocationsPath())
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
	err := meta.WriteFileAtomic(n.revocationsPath(), b)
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
		n.revoked.mu.Lock()
		defer n.revoked.mu.Unlock()
		if serial := presented.Serial; n.revoked.refusedSerial != serial {
			n.revoked.refusedSerial = serial
			n.logOwnRevocation(serial)
		}
	}
}

func (n *Node) logOwnRevocation(serial string) {
	n.cfg.Logger.Error("this node's certificate is revoked, so the other nodes refuse it; replace it with one from kvctl cert create-node", "serial", serial)
}

// isRevoked reports whether the node knows that id, its own identity, is revoked.
func (n *Node) isRevoked(id *certs.Identity) bool {
	n.revoked.mu.Lock()
	defer n.revoked.mu.Unlock()
	return n.revoked.refusedSerial == id.Serial || n.cfg.security.CheckRevoked(id) != nil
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
	full := false
	err = s.server.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		if i := slices.IndexFunc(t.Revoked, func(o core.Revocation) bool { return selector(o) == selector(r) }); i >= 0 {
			r = t.Revoked[i]
			return nil
		}
		if full = len(t.Revoked) >= maxRevocations; full {
			return nil
		}
		next := *t
		next.Revoked = append(slices.Clone(t.Revoked), r)
		next.Epoch++
		return &next
	})
	switch {
	case err != nil:
		return nil, status.Error(codes.Unavailable, err.Error())
	case full:
		return nil, status.Errorf(codes.FailedPrecondition, "the cluster already has %d revocations, which is the limit: rotate the CA instead", maxRevocations)
	}
	return &api.RevokeResponse{Revocation: revocationToAPI(r), Unconfirmed: s.awaitPropagation(ctx, s.view())}, nil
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
