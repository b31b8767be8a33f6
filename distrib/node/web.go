package node

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/httpapi"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// webHandler returns the handler of the web paths. The node is not ready yet when it is called. A
// request for a data path arrives only while the node is ready, and certs.PeerOf returns its
// caller. The handler must check the caller's role.
func (n *Node) webHandler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/{$}", n.console)
	mux.Handle("/console/", n.console)
	return n.withAPI(mux)
}

// limitedWatches returns the function that starts the waits of the HTTP API. Each wait occupies a
// connection, so half of the connections are kept for other requests.
func (n *Node) limitedWatches() func(context.Context, *api.WatchRequest, func(*api.Failure)) func() {
	slots := make(chan struct{}, max(n.cfg.MaxConnections/2, 1))
	return func(ctx context.Context, q *api.WatchRequest, done func(*api.Failure)) func() {
		select {
		case slots <- struct{}{}:
		default:
			done(service.Rejection(n.cfg.Name, admission.Overloaded(admission.HTTPWatches, cap(slots))))
			return func() {}
		}
		stop := n.server.Service.StartWatch(ctx, q, done)
		return func() {
			stop()
			<-slots
		}
	}
}

// withAPI returns a handler that serves the HTTP API, and passes other requests to mux. The API
// bypasses mux, which would redirect the keys that contain "//" or "..".
func (n *Node) withAPI(mux *http.ServeMux) http.Handler {
	v1 := httpapi.New(httpapi.Options{
		KV: &n.kv, Memory: n.memory, Logger: n.cfg.Logger,
		StartWatch: n.limitedWatches(),
		Now: func() time.Time {
			now, _ := n.server.Time.Now() // the service refuses the write if the clock is wrong
			return now.Earliest
		},
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1/") {
			v1.ServeHTTP(w, r)
		} else {
			mux.ServeHTTP(w, r)
		}
	})
}

// isWebPath reports whether a path belongs to the console or to the HTTP API.
func isWebPath(path string) bool {
	return path == "/" || path == "/console" || strings.HasPrefix(path, "/console/") || strings.HasPrefix(path, "/v1/")
}

// isDataPath reports whether a web path needs credentials. The others serve static files.
func isDataPath(path string) bool {
	return strings.HasPrefix(path, "/console/api/") || (strings.HasPrefix(path, "/v1/") && path != httpapi.DocumentPath)
}

// The content security policies of static files and of data.
const (
	pagePolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; " +
		"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
	dataPolicy = "default-src 'none'; frame-ancestors 'none'; sandbox"
)

// guardWeb returns a handler that passes the permitted requests for web paths to next.
func (n *Node) guardWeb(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		data := isDataPath(r.URL.Path)
		setBrowserHeaders(w.Header(), data)
		if err := n.checkSite(r, data); err != nil {
			n.logDenial(r.RemoteAddr, err)
			httpapi.WriteError(w, httpapi.Refusal(http.StatusForbidden, api.ReasonPermissionDenied, err.Error()))
			return
		}
		if data {
			n.serveData(w, r, next)
		} else {
			next.ServeHTTP(w, r)
		}
	})
}

// serveData identifies the caller of a data path, and passes the request to next.
func (n *Node) serveData(w http.ResponseWriter, r *http.Request, next http.Handler) {
	caller, err := n.httpCaller(r)
	if err != nil {
		n.logDenial(r.RemoteAddr, err)
		w.Header().Set("WWW-Authenticate", `Bearer realm="cambium"`)
		refusal := httpapi.Refusal(http.StatusUnauthorized, api.ReasonUnauthenticated, err.Error())
		refusal.Suggestion = "the header Authorization: Bearer TOKEN, with a token from kvctl cert create-token"
		httpapi.WriteError(w, refusal)
		return
	}
	switch err := admission.Authenticated(admission.RemoteAddr(r)); {
	case err != nil:
		w.Header().Set("Connection", "close")
		httpapi.WriteError(w, n.gate().Refuse(err))
	case !n.ready.Load():
		httpapi.WriteError(w, service.NotReady(n.cfg.Name))
	case n.isRevoked(): // the console also reads the replica without package service
		httpapi.WriteError(w, service.NodeRevoked(n.cfg.Name))
	default:
		next.ServeHTTP(w, r.WithContext(certs.WithPeer(r.Context(), caller)))
	}
}

// setBrowserHeaders keeps a browser from running, embedding or caching stored data.
func setBrowserHeaders(h http.Header, data bool) {
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	if data {
		h.Set("Content-Security-Policy", dataPolicy)
		h.Set("Cache-Control", "no-store")
	} else {
		h.Set("Content-Security-Policy", pagePolicy)
		h.Set("Referrer-Policy", "same-origin")
	}
}

// checkSite returns an error if a browser may have sent r on behalf of another site. A link from
// another site may lead to a static file, but not to data.
func (n *Node) checkSite(r *http.Request, data bool) error {
	// With TLS, the browser already checks the name against the node's certificate.
	if host := (&url.URL{Host: r.Host}).Hostname(); n.cfg.security == nil && !n.cfg.isOwnHost(host) {
		return fmt.Errorf("the host name %.100q is not one of this node's, which protects against DNS rebinding: "+
			"use an IP address, or add the name to the node's setting http-hosts", host)
	}
	if data {
		r = &http.Request{Method: http.MethodPost, Host: r.Host, URL: r.URL, Header: r.Header} // Check allows every GET
	}
	if err := new(http.CrossOriginProtection).Check(r); err != nil {
		return fmt.Errorf("pages of other sites may not use this node: %w", err)
	}
	return nil
}

// isOwnHost reports whether host cannot be a name that an attacker has pointed at this node.
func (c *Config) isOwnHost(host string) bool {
	if _, err := netip.ParseAddr(host); err == nil || host == "" {
		return true
	}
	names := append([]string{"localhost"}, c.HTTPHosts...)
	for _, addr := range []string{c.HTTP, c.Listen, c.Advertise} {
		name, _, _ := net.SplitHostPort(addr) // empty if the address is not set
		names = append(names, name)
	}
	return slices.ContainsFunc(names, func(name string) bool {
		return strings.EqualFold(strings.TrimSuffix(name, "."), strings.TrimSuffix(host, "."))
	})
}
