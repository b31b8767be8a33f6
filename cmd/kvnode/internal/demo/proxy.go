package demo

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// nodeHeader names the node that must handle a request. It is the counterpart of the shell's --at.
const nodeHeader = "Cambium-Demo-Node"

var errNoNode = errors.New("no node is running")

// proxy forwards HTTP requests to the nodes.
type proxy struct {
	httputil.ReverseProxy
	nodes     cluster
	transport http.Transport
}

func newProxy(nodes cluster) *proxy {
	p := &proxy{nodes: nodes, transport: http.Transport{ResponseHeaderTimeout: time.Minute}}
	p.ReverseProxy = httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme = "http" // RoundTrip picks the host
			// ReverseProxy drops malformed parameters, which the node must see and refuse.
			r.Out.URL.RawQuery = r.In.URL.RawQuery
		},
		Transport: p, ErrorHandler: proxyError, ErrorLog: log.New(io.Discard, "", 0),
	}
	return p
}

// RoundTrip implements http.RoundTripper. If a node is killed or is still starting, it repeats a
// read on the next node. It never repeats a write.
func (p *proxy) RoundTrip(r *http.Request) (response *http.Response, err error) {
	err = errNoNode
	for _, n := range candidates(p.nodes.List(), r.Header.Get(nodeHeader)) {
		if response != nil {
			_ = response.Body.Close() // the next node's response replaces it
		}
		attempt := r.Clone(r.Context())
		attempt.URL.Host = n.HTTP
		response, err = p.send(attempt)
		if !isRead(r) || (err == nil && response.StatusCode != http.StatusServiceUnavailable) {
			break
		}
	}
	return response, err
}

// send forwards r to one node. It buffers a response for the console, so that RoundTrip can repeat
// the request if the node is killed in the middle of the body.
func (p *proxy) send(r *http.Request) (*http.Response, error) {
	response, err := p.transport.RoundTrip(r)
	if err != nil || !strings.HasPrefix(r.URL.Path, "/console/") {
		return response, err
	}
	body, err := io.ReadAll(response.Body)
	if err = errors.Join(err, response.Body.Close()); err != nil {
		return nil, err
	}
	response.Body = io.NopCloser(bytes.NewReader(body))
	return response, nil
}

func isRead(r *http.Request) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead) && r.ContentLength == 0
}

// candidates returns the running nodes, with the shell's default node first. If name is not empty,
// it returns only that node.
func candidates(list []nodeInfo, name string) []nodeInfo {
	if first := defaultNode(list); first > 0 {
		list = slices.Concat(list[first-1:], list[:first-1])
	}
	return slices.DeleteFunc(list, func(n nodeInfo) bool { return n.State != proc.Running || (name != "" && n.Name != name) })
}

// noNodePage replaces the console, whose files come from a node.
const noNodePage = `<!doctype html>
<meta charset="utf-8"><meta name="color-scheme" content="light dark"><title>Cambium</title>
<h1>No node is running</h1>
<form method="post" action="/demo/start-all?return"><button>Start all nodes</button></form>
`

func proxyError(w http.ResponseWriter, r *http.Request, err error) {
	switch name := r.Header.Get(nodeHeader); {
	case errors.Is(err, errNoNode) && name != "":
		writeError(w, http.StatusServiceUnavailable, fmt.Sprintf("%.20s is not running", name))
	case errors.Is(err, errNoNode) && r.URL.Path == "/" && strings.Contains(r.Header.Get("Accept"), "text/html"):
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		w.Header().Set("Content-Security-Policy", "default-src 'none'; form-action 'self'; frame-ancestors 'none'")
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, noNodePage)
	case errors.Is(err, errNoNode) || isRead(r):
		writeError(w, http.StatusServiceUnavailable, err.Error())
	default: // as in the nodes' HTTP API, the status is one that clients do not retry
		writeJSON(w, http.StatusFailedDependency, map[string]string{
			"reason": api.ReasonUnavailable, "outcome": "UNKNOWN", "message": "the node did not answer: " + err.Error(),
		})
	}
}
