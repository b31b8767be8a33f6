package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// webServer is the demo's own HTTP server. It forwards requests to a running node, so that the
// console survives the loss of any node, and serves the console's demo controls under /demo/.
type webServer struct {
	nodes  cluster
	addr   string
	proxy  *proxy
	load   loadGenerator
	server http.Server
	// ctx ends when the server closes. A control does not end with its request, because a
	// cancelled start would kill the node.
	ctx    context.Context
	cancel context.CancelFunc
	served chan struct{}
}

// startWeb listens on a free loopback port.
func startWeb(ctx context.Context, nodes cluster) (*webServer, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("listen for the console: %w", err)
	}
	s := &webServer{nodes: nodes, addr: l.Addr().String(), proxy: newProxy(nodes), served: make(chan struct{})}
	s.ctx, s.cancel = context.WithCancel(ctx)
	s.server = http.Server{Handler: s, ReadHeaderTimeout: 10 * time.Second, BaseContext: func(net.Listener) context.Context { return s.ctx }}
	go func() {
		defer close(s.served)
		_ = s.server.Serve(l) // returns when the server is closed
	}()
	return s, nil
}

func (s *webServer) url() string { return "http://" + s.addr }

// close stops the server and the load. It waits briefly for the requests that it has cancelled.
func (s *webServer) close() {
	s.cancel()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if s.server.Shutdown(ctx) != nil {
		_ = s.server.Close() // a browser may hold connections that it has never used
	}
	<-s.served
	s.load.stop()
	s.proxy.transport.CloseIdleConnections()
}

// ServeHTTP implements http.Handler.
func (s *webServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cambium-Demo", "1") // tells the console to show the controls
	verb, isControl := strings.CutPrefix(r.URL.Path, "/demo/")
	switch err := checkSite(r); {
	case err != nil:
		writeError(w, http.StatusForbidden, err.Error())
	case !isControl:
		s.proxy.ServeHTTP(w, r)
	case r.Method == http.MethodGet && verb == "state":
		s.writeState(w)
	case r.Method == http.MethodPost:
		s.control(w, r, verb)
	default:
		writeError(w, http.StatusMethodNotAllowed, "the demo's controls need POST")
	}
}

// checkSite rejects DNS rebinding, and writes on behalf of another site. A node rejects cross-site
// reads itself.
func checkSite(r *http.Request) error {
	if host, _, _ := net.SplitHostPort(r.Host); host != "127.0.0.1" && host != "localhost" {
		return fmt.Errorf("the demo answers only to 127.0.0.1 and localhost, not to %.100q", r.Host)
	}
	return new(http.CrossOriginProtection).Check(r)
}

var (
	// webVerbs lists the shell's commands that the console may run.
	webVerbs = []string{"kill", "start", "resume", "partition", "heal"}
	// webArgument matches a node or the sides of a partition, and never a second statement.
	webArgument = regexp.MustCompile(`^[0-9,|]*$`)
)

func (s *webServer) control(w http.ResponseWriter, r *http.Request, verb string) {
	switch err := s.apply(verb, r.URL.Query().Get("arg")); {
	case errors.Is(err, errUnknownControl):
		writeError(w, http.StatusBadRequest, err.Error())
	case err != nil:
		writeError(w, http.StatusConflict, err.Error())
	case r.URL.Query().Has("return"): // from the form in noNodePage
		http.Redirect(w, r, "/", http.StatusSeeOther)
	default:
		s.writeState(w)
	}
}

var errUnknownControl = errors.New("unknown control")

// apply runs the shell's command \VERB ARG, or a control that only the console has.
func (s *webServer) apply(verb, arg string) error {
	switch {
	case verb == "load" && arg == "1":
		s.load.start(s.ctx, s.nodes)
		return nil
	case verb == "load":
		s.load.stop()
		return nil
	case verb == "start-all":
		return s.nodes.StartAll(s.ctx)
	case slices.Contains(webVerbs, verb) && webArgument.MatchString(arg):
		return s.run(`\` + verb + " " + arg)
	}
	return errUnknownControl
}

// run executes one statement in a shell of its own, and returns its error.
func (s *webServer) run(statement string) error {
	list, err := parse(statement)
	if err != nil {
		return err
	}
	return newShell(s.nodes, new(strings.Builder)).run(s.ctx, &list[0])
}

// webState is the response of every control.
type webState struct {
	Nodes []webNode `json:"nodes"`
	Load  bool      `json:"load"`
}

type webNode struct {
	Name   string     `json:"name"`
	State  proc.State `json:"state"`
	Side   int        `json:"side"`
	Faulty bool       `json:"faulty"` // \heal would change its network
}

func (s *webServer) writeState(w http.ResponseWriter) {
	state, list := webState{Load: s.load.running()}, s.nodes.List()
	for _, n := range list {
		state.Nodes = append(state.Nodes, webNode{n.Name, n.State, n.Side, network(list, n) != "ok"})
	}
	writeJSON(w, http.StatusOK, state)
}

// writeError reports a request that has had no effect, in the format of the nodes' HTTP API.
func writeError(w http.ResponseWriter, code int, message string) {
	reason := strings.ToUpper(strings.ReplaceAll(http.StatusText(code), " ", "_"))
	writeJSON(w, code, map[string]string{"reason": reason, "outcome": "FAILED", "message": message})
}

func writeJSON(w http.ResponseWriter, code int, body any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(body) // fails only if the client is gone
}
