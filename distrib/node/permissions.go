package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	grpcpeer "google.golang.org/grpc/peer"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalphapb "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console/query"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/transport/peer"
)

// permission is the requirement for calling a method. The zero value allows no caller.
type permission struct {
	allows  func(*certs.Identity) bool
	needs   string // completes the sentence "it needs ..."
	audited bool   // each call is recorded in the audit log
	// privileged means that a call exempts its connection from Config.MaxConnections.
	privileged bool
	// limited means that a call is refused if its connection exceeds Config.MaxConnections.
	limited bool
}

var (
	anyCaller = permission{allows: func(*certs.Identity) bool { return true }}
	// perKey leaves the decision to package service, which checks the namespace of each operation.
	perKey     = permission{allows: anyCaller.allows, limited: true}
	monitor    = permission{allows: (*certs.Identity).CanMonitor, needs: "the role monitor or admin"}
	administer = permission{allows: (*certs.Identity).CanAdminister, needs: "the role admin", audited: true, privileged: true}
	// transfer is for the pages of a backup or a restore, whose first and last calls are audited.
	transfer  = permission{allows: administer.allows, needs: administer.needs, privileged: true}
	nodesOnly = permission{allows: (*certs.Identity).CanReplicate, needs: "a node certificate", privileged: true}
)

// permissions has the requirement of every gRPC method. A node refuses a method without an entry,
// even without TLS.
var permissions = map[string]permission{
	api.KV_Get_FullMethodName:            perKey,
	api.KV_Put_FullMethodName:            perKey,
	api.KV_Delete_FullMethodName:         perKey,
	api.KV_CompareAndSwap_FullMethodName: perKey,
	api.KV_BatchGet_FullMethodName:       perKey,
	api.KV_BatchPut_FullMethodName:       perKey,
	api.KV_Scan_FullMethodName:           perKey,
	api.KV_Reserve_FullMethodName:        perKey,
	api.KV_OpStatus_FullMethodName:       perKey,
	api.KV_Txn_FullMethodName:            perKey,
	api.KV_TxnStatus_FullMethodName:      perKey,
	api.KV_Session_FullMethodName:        perKey,
	api.KV_Watch_FullMethodName:          perKey,

	api.Cluster_Ring_FullMethodName:            anyCaller,
	api.Cluster_Status_FullMethodName:          anyCaller,
	api.Cluster_Where_FullMethodName:           anyCaller,
	api.Cluster_Hints_FullMethodName:           monitor,
	api.Cluster_Repair_FullMethodName:          administer,
	api.Cluster_Plan_FullMethodName:            administer,
	api.Cluster_Commit_FullMethodName:          administer,
	api.Cluster_Abort_FullMethodName:           administer,
	api.Cluster_FinalizeUpgrade_FullMethodName: administer,
	api.Cluster_CreateNamespace_FullMethodName: administer,
	api.Cluster_DropNamespace_FullMethodName:   administer,

	api.HotKeys_Top_FullMethodName: anyCaller, // package service omits what the caller may not see

	api.Backup_Prepare_FullMethodName:        administer,
	api.Backup_Export_FullMethodName:         transfer,
	api.Backup_Record_FullMethodName:         administer,
	api.Backup_BeginRestore_FullMethodName:   administer,
	api.Backup_Import_FullMethodName:         transfer,
	api.Backup_AdvanceRestore_FullMethodName: administer,

	api.Recovery_Recover_FullMethodName:  administer,
	api.Recovery_Progress_FullMethodName: monitor,

	api.Access_Revoke_FullMethodName:          administer,
	api.Access_RotateGossipKey_FullMethodName: administer,
	api.Access_Revoked_FullMethodName:         monitor,

	api.Faults_Set_FullMethodName: administer,

	api.Membership_Hello_FullMethodName:       nodesOnly,
	api.Membership_Stage_FullMethodName:       nodesOnly,
	query.Console_Query_FullMethodName:        nodesOnly,
	peer.Flushes_AnnounceFlush_FullMethodName: nodesOnly,
	peer.Peer_Exchange_FullMethodName:         nodesOnly,

	healthpb.Health_Check_FullMethodName: anyCaller,
	healthpb.Health_List_FullMethodName:  anyCaller,
	healthpb.Health_Watch_FullMethodName: anyCaller,

	reflectionpb.ServerReflection_ServerReflectionInfo_FullMethodName:      anyCaller,
	reflectionalphapb.ServerReflection_ServerReflectionInfo_FullMethodName: anyCaller,
}

// httpPermissions has the requirements of the HTTP paths, except for probePaths and the web paths.
// Any other path, such as a profile, requires administer.
var httpPermissions = map[string]permission{"/metrics": monitor}

// probePaths answer without a client certificate, which orchestrators' probes cannot present.
var probePaths = []string{"/livez", "/healthz", "/readyz"}

// check returns an error unless caller may use the named method or path.
func (p permission) check(caller *certs.Identity, name string) error {
	switch {
	case p.allows == nil:
		return fmt.Errorf("permission denied: no role may use %s", name)
	case !p.allows(caller):
		return fmt.Errorf("permission denied: %s may not use %s: it needs %s", caller, name, p.needs)
	}
	return nil
}

// grpcServer is a gRPC server that guards every service registered with it. Before it reads a
// request, it checks that the node is ready, admits the call and checks the caller's permissions.
type grpcServer struct {
	*grpc.Server
	node *Node
}

// RegisterService implements grpc.ServiceRegistrar.
func (g grpcServer) RegisterService(desc *grpc.ServiceDesc, impl any) {
	n, guarded := g.node, *desc
	guarded.Methods, guarded.Streams = slices.Clone(desc.Methods), slices.Clone(desc.Streams)
	for i, m := range desc.Methods {
		name := "/" + desc.ServiceName + "/" + m.MethodName
		guarded.Methods[i].Handler = func(srv any, ctx context.Context, decode func(any) error, next grpc.UnaryServerInterceptor) (response any, err error) {
			audit, err := n.authorize(ctx, name)
			if err != nil {
				return nil, err
			}
			if audit == nil {
				return m.Handler(srv, ctx, decode, next)
			}
			defer func() { audit.finish(err) }()
			return m.Handler(srv, ctx, func(request any) error { return audit.received(request, decode(request)) }, next)
		}
	}
	for i, m := range desc.Streams {
		name := "/" + desc.ServiceName + "/" + m.StreamName
		guarded.Streams[i].Handler = func(srv any, stream grpc.ServerStream) (err error) {
			audit, err := n.authorize(stream.Context(), name)
			if err != nil {
				return err
			}
			if audit == nil {
				return m.Handler(srv, stream)
			}
			defer func() { audit.finish(err) }()
			return m.Handler(srv, auditedStream{stream, audit})
		}
	}
	gated := n.gate().Wrap(&guarded)
	// A stream interceptor cannot check the readiness, because gRPC skips it for unary methods.
	for i, m := range gated.Streams {
		name := "/" + desc.ServiceName + "/" + m.StreamName
		gated.Streams[i].Handler = func(srv any, stream grpc.ServerStream) error {
			if err := n.checkReady(stream.Context(), name); err != nil {
				return err
			}
			return m.Handler(srv, stream)
		}
	}
	g.Server.RegisterService(gated, impl)
}

func (n *Node) gate() service.Gate {
	return service.Gate{Memory: n.memory, Self: n.cfg.Name, Logger: n.cfg.Logger}
}

// authorize returns a status unless the caller may use a method. If the method is audited, it also
// returns the entry for the call.
func (n *Node) authorize(ctx context.Context, method string) (*auditEntry, error) {
	p, caller := permissions[method], certs.PeerOf(ctx)
	from, _ := grpcpeer.FromContext(ctx) // the context of every call has a peer
	if n.cfg.security != nil {
		if err := n.cfg.security.CheckRevoked(caller); err != nil {
			n.logDenial(from.Addr.String(), err)
			return nil, service.Denied(codes.Unauthenticated, err)
		}
	}
	if err := p.check(caller, method); err != nil {
		n.logDenial(from.Addr.String(), err)
		return nil, service.Denied(codes.PermissionDenied, err)
	}
	if p.privileged {
		admission.Exempt(from.Addr)
	} else if err := admission.Authenticated(from.Addr); err != nil && p.limited {
		return nil, n.gate().Refuse(err)
	}
	if !p.audited {
		return nil, nil
	}
	return n.newAuditEntry(method, caller, from.Addr.String()), nil
}

func (n *Node) logDenial(from string, err error) {
	n.cfg.Logger.Warn("refused an unauthorized request", "from", from, "reason", err)
}

// guardHTTP returns the handler of the HTTP port. It passes the permitted requests for web paths to
// web, and those for probes, metrics and profiles to monitoring.
func (n *Node) guardHTTP(monitoring, web http.Handler) http.Handler {
	monitoring, web = n.authorizeHTTP(monitoring), n.guardWeb(web)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// An open call protects an authenticated connection from eviction. It cannot be refused,
		// because an HTTP/1 connection has only one.
		if call, err := admission.Begin(admission.RemoteAddr(r), service.CallBytes); err == nil {
			defer call.End()
		}
		if isWebPath(r.URL.Path) {
			web.ServeHTTP(w, r)
		} else {
			monitoring.ServeHTTP(w, r)
		}
	})
}

// guardMetrics returns the handler of the metrics port, whose callers are all anonymous. It serves
// under any host name, because service discovery chooses the names that Prometheus uses.
func (n *Node) guardMetrics(monitoring http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/metrics":
			monitoring.ServeHTTP(w, r)
		case slices.Contains(probePaths, r.URL.Path):
			n.serveAnonymousProbe(w, r, monitoring)
		default:
			http.Error(w, "this port serves only /metrics, "+strings.Join(probePaths, ", "), http.StatusNotFound)
		}
	})
}

// httpCaller identifies the caller by a bearer token, or else by a client certificate. It returns
// nil, which may do everything, only if the node has no TLS.
func (n *Node) httpCaller(r *http.Request) (*certs.Identity, error) {
	switch scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " "); {
	case n.cfg.security == nil:
		return nil, nil
	case strings.EqualFold(scheme, "Bearer"):
		return n.cfg.security.TokenCaller(strings.TrimSpace(token))
	case r.TLS == nil || len(r.TLS.PeerCertificates) == 0:
		return nil, errors.New("a token or a client certificate is required")
	}
	return n.cfg.security.HTTPCaller(r.TLS)
}

// authorizeHTTP returns a handler that passes the permitted requests for probes, metrics and
// profiles to next.
func (n *Node) authorizeHTTP(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller, err := n.httpCaller(r)
		if err == nil {
			_ = admission.Authenticated(admission.RemoteAddr(r)) // monitoring is served beyond the limit
		}
		// A monitoring system may link to the metrics, but no other site may start a profile.
		err = cmp.Or(err, n.checkSite(r, strings.HasPrefix(r.URL.Path, "/debug/")))
		if slices.Contains(probePaths, r.URL.Path) {
			if err != nil {
				n.serveAnonymousProbe(w, r, next)
				return
			}
			next.ServeHTTP(w, r.WithContext(certs.WithPeer(r.Context(), caller)))
			return
		}
		p, ok := httpPermissions[r.URL.Path]
		if !ok {
			p = administer
		}
		if err == nil {
			err = p.check(caller, r.URL.EscapedPath())
		}
		if err != nil {
			n.logDenial(r.RemoteAddr, err)
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		if p.audited && strings.HasPrefix(r.URL.Path, "/debug/") {
			n.newAuditEntry(r.URL.EscapedPath(), caller, r.RemoteAddr).begin(r.URL.RawQuery)
		}
		next.ServeHTTP(w, r)
	})
}

// serveAnonymousProbe answers with the status code of next. The body has only the current step of
// a startup or shutdown.
func (n *Node) serveAnonymousProbe(w http.ResponseWriter, r *http.Request, next http.Handler) {
	next.ServeHTTP(statusOnly{w}, r)
	if text := n.activity.get(); text != "" && r.URL.Path == "/readyz" {
		fmt.Fprintln(w, text)
	}
}

// statusOnly discards the body of a response. The body of a health check describes the node's
// problems, which a caller without a certificate must not learn.
type statusOnly struct{ http.ResponseWriter }

// Write implements http.ResponseWriter.
func (statusOnly) Write(b []byte) (int, error) { return len(b), nil }
