package node

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// checkDirectory refuses a directory whose version this release does not support. It must be the
// first step of Start, so that such a directory stays untouched.
func (n *Node) checkDirectory(context.Context) (err error) {
	n.meta.n = n
	n.versionFile, err = meta.CheckDirectory(n.cfg.Dir, n.meta.cachePath())
	return err
}

// release returns the name of this build, such as "1.2.0" or "0.2.0-dev+3f9c2ab".
var release = sync.OnceValue(func() string {
	name, details, _ := strings.Cut(cli.Version(), " ")
	if _, revision, ok := strings.Cut(details, "revision "); ok && len(revision) >= 7 {
		name += "+" + revision[:7]
	}
	return name
})

// membershipServer adds the exchange of compatibility windows to the server's Hello.
type membershipServer struct {
	*server.Server
	n *Node
}

// Hello refuses a node that does not support the cluster version, with the code OutOfRange.
func (s membershipServer) Hello(ctx context.Context, r *api.HelloRequest) (*api.HelloResponse, error) {
	if v := s.View(); v != nil && (r.ClusterId == "" || r.ClusterId == v.Topology.ClusterID) {
		name := r.Self.GetName()
		m, member := v.ByName(name)
		err := version.Parse(r.Versions).Check("the cluster", v.Topology.ClusterVersion())
		if err != nil {
			if member {
				s.n.refused.Store(m.ID, version.Parse(r.Versions))
			}
			s.n.cfg.Logger.Warn("refused a node whose release does not support the cluster version",
				"node", name, "its_versions", version.Parse(r.Versions), "cluster_version", v.Topology.ClusterVersion())
			return nil, status.Error(codes.OutOfRange, err.Error())
		}
		s.n.refused.Delete(m.ID)
	}
	response, err := s.Server.Hello(ctx, r)
	if err == nil {
		response.Versions = version.Supported().String()
	}
	return response, err
}

// refusedError is a peer's refusal of this node's release.
type refusedError string

func (e refusedError) Error() string      { return string(e) }
func (refusedError) Is(target error) bool { return target == version.ErrIncompatible }

// hello is the calling side of membershipServer.Hello. Its error matches version.ErrIncompatible
// only if the callee's cluster has refused this node. An incompatible callee is no reason to stop.
func (n *Node) hello(ctx context.Context, c api.MembershipClient, r *api.HelloRequest, options ...grpc.CallOption) (*api.HelloResponse, error) {
	r.Versions = version.Supported().String()
	var presented *certs.Identity // the certificate may be replaced during the call
	if n.cfg.security != nil {
		presented = n.cfg.security.Identity()
	}
	response, err := c.Hello(ctx, r, options...)
	n.noteRefusal(presented, err)
	if status.Code(err) == codes.OutOfRange {
		return nil, refusedError(status.Convert(err).Message())
	}
	if err != nil {
		return nil, err
	}
	if _, err := (peerNode{n.server}).Versions().Negotiate(response.Self.GetName(), version.Parse(response.Versions)); err != nil {
		return nil, errors.New(err.Error()) // must not match version.ErrIncompatible
	}
	return response, nil
}

// FinalizeUpgrade implements api.ClusterServer.
func (s clusterServer) FinalizeUpgrade(ctx context.Context, _ *api.FinalizeUpgradeRequest) (*api.FinalizeUpgradeResponse, error) {
	response := &api.FinalizeUpgradeResponse{}
	var refused error
	// The nodes are asked inside the update. A node that joins or restarts meanwhile changes the
	// topology, and the update then starts again.
	err := s.server.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
		response.PreviousVersion = t.ClusterVersion()
		if response.Version, refused = s.commonVersion(ctx, t); refused != nil || response.Version <= t.ClusterVersion() {
			return nil
		}
		next := *t
		next.Version = response.Version
		next.Epoch++
		return &next
	})
	if err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	if refused != nil {
		return nil, refused
	}
	s.awaitPropagation(ctx, s.view())
	return response, nil
}

// versionQueryTimeout limits the wait for one node in commonVersion.
const versionQueryTimeout = 2 * time.Second

// commonVersion asks all nodes of t for their windows, and returns the newest version in them. It
// returns a gRPC error if a node does not respond or does not support that version.
func (n *Node) commonVersion(ctx context.Context, t *core.Topology) (uint32, error) {
	self := n.server.Self()
	windows := map[string]version.Window{self.Name: version.Supported()}
	for _, m := range (&server.View{Topology: t}).Others(self.ID) {
		short, cancel := context.WithTimeout(ctx, versionQueryTimeout)
		r, _, err := network{n}.Hello(short, m.Addr, &api.HelloRequest{ClusterId: t.ClusterID, Self: server.MemberToAPI(self), KnownEpoch: t.Epoch})
		cancel()
		if err != nil || r.Self.GetName() != m.Name {
			return 0, status.Errorf(codes.Unavailable, "node %s did not report its release at %s; start or remove it first", m.Name, m.Addr)
		}
		windows[m.Name] = version.Parse(r.Versions)
	}
	v, lagging := version.Common(windows)
	if len(lagging) > 0 {
		return 0, status.Errorf(codes.FailedPrecondition, "these nodes support no version above %d, so upgrade them first: %s", v, strings.Join(lagging, ", "))
	}
	return v, nil
}
