package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// shell executes statements. It is not safe for concurrent use.
type shell struct {
	nodes cluster
	out   io.Writer
	web   string // the URL of the demo's HTTP server
	// requestTimeout limits each request, and waitTimeout limits each \wait.
	requestTimeout, waitTimeout time.Duration

	sessions    map[sessionKey]session
	actorEpochs map[actorKey][]uint64 // in the order in which they were first displayed
	names       map[uint64]string     // node names by ring ID; ID 0 stands for linearizable writes
	replicas    int                   // replicas per key; 0 until loadRing has run
	keys        []string              // written so far outside a namespace; \wait compares their replicas
	hasOrdered  bool                  // whether orderedNamespace has been created
}

// sessionKey identifies one client's state for one key. client is the node given with --at, or 0
// for the default client.
type sessionKey struct {
	client         int
	namespace, key string
}

// session is one client's state for one key.
type session struct {
	context []byte  // causal context from the latest read or write
	tag     uint64  // of the latest get, see api.WatchRequest
	unknown writeOp // the latest write whose outcome is unknown
}

type actorKey struct {
	key  string
	node uint64
}

// newShell returns a shell that controls nodes and prints to out.
func newShell(nodes cluster, out io.Writer) *shell {
	return &shell{
		nodes: nodes, out: out, requestTimeout: 10 * time.Second, waitTimeout: 30 * time.Second,
		sessions: map[sessionKey]session{}, actorEpochs: map[actorKey][]uint64{}, names: map[uint64]string{0: "register"},
	}
}

// errQuit is returned by \quit to end the shell without an error.
var errQuit = errors.New("quit")

// statementError is the failure of a statement, with its exit code.
type statementError struct {
	code  int
	lines []string // a summary, then details and suggestions
}

func (p *statementError) Error() string { return strings.Join(p.lines, "\n") }

func statementErrorf(code int, format string, args ...any) error {
	return &statementError{code, []string{fmt.Sprintf(format, args...)}}
}

// exec runs a script, echoing each statement before its output. It returns the exit code of the
// first statement that fails, and stops there unless keepGoing is set. If the script has a syntax
// error, none of it runs.
func (s *shell) exec(ctx context.Context, script string, keepGoing bool) (code int, err error) {
	list, err := parse(script)
	if err != nil {
		return exitUsage, err
	}
	for i := range list {
		s.printf("> %s\n", list[i].text)
		stmtCode, quit := s.execStatement(ctx, &list[i])
		if code == exitOK {
			code = stmtCode
		}
		if quit || (stmtCode != exitOK && !keepGoing) || ctx.Err() != nil {
			break
		}
	}
	return code, context.Cause(ctx)
}

// execStatement runs one statement and prints its output or its error.
func (s *shell) execStatement(ctx context.Context, st *statement) (code int, quit bool) {
	err := s.run(ctx, st)
	var stmtErr *statementError
	switch {
	case err == nil:
		return exitOK, false
	case errors.Is(err, errQuit):
		return exitOK, true
	case !errors.As(err, &stmtErr):
		stmtErr = &statementError{exitUnavailable, []string{"failed: " + err.Error()}}
	}
	for i, line := range stmtErr.lines {
		s.printf("%s%s\n", strings.Repeat("  ", min(i, 1)), line)
	}
	return stmtErr.code, false
}

func (s *shell) run(ctx context.Context, st *statement) error {
	if err := s.checkNodes(st); err != nil {
		return err
	}
	if st.opts.namespace != "" && !s.hasOrdered {
		if err := s.createOrdered(ctx, st); err != nil {
			return err
		}
	}
	return st.verb.run(s, ctx, st)
}

// orderedNamespace is the namespace of --ordered. The shell creates it on first use.
const orderedNamespace = "ordered"

func (s *shell) createOrdered(ctx context.Context, st *statement) error {
	conn, err := s.connection(st)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout)
	defer cancel()
	if _, err := api.NewClusterClient(conn).CreateNamespace(ctx, &api.Namespace{Name: orderedNamespace, Ordered: true}); err != nil {
		return s.explain(st, err)
	}
	s.hasOrdered = true
	return nil
}

// checkNodes returns an error if the statement names a node that does not exist.
func (s *shell) checkNodes(st *statement) error {
	named := []int{st.opts.at}
	for i, a := range st.args {
		switch {
		case st.verb.args[i] == "N", st.verb.args[i] == "[NODE]":
			n, _ := parseNode(a)
			named = append(named, n)
		case st.verb.args[i] == "SIDES":
			sides, _, _ := parseSides(a)
			named = append(named, slices.Concat(sides...)...)
		}
	}
	count := len(s.nodes.List())
	for _, n := range named {
		if n > count {
			return statementErrorf(exitUsage, "there is no node %d: this demo has %d nodes", n, count)
		}
	}
	return nil
}

func (s *shell) printf(format string, args ...any) { fmt.Fprintf(s.out, format, args...) }

func (s *shell) name(node int) string { return s.nodes.List()[node-1].Name }

// targetNode returns the node that should receive the statement's request.
func (s *shell) targetNode(st *statement) (int, error) {
	list := s.nodes.List()
	if n := st.opts.at; n > 0 {
		if list[n-1].State != proc.Running {
			return 0, &statementError{exitUnavailable,
				[]string{fmt.Sprintf("%s is not running (%s)", list[n-1].Name, list[n-1].State), `try: \start ` + fmt.Sprint(n)}}
		}
		return n, nil
	}
	if n := defaultNode(list); n > 0 {
		return n, nil
	}
	return 0, &statementError{exitUnavailable, []string{"no node is running", `try: \start 1`}}
}

// defaultNode returns the first running node on the side of the partition that has the most running
// nodes. It returns 0 if no node is running.
func defaultNode(list []nodeInfo) (node int) {
	running := map[int]int{} // count by side
	for _, n := range list {
		if n.State == proc.Running {
			running[n.Side]++
		}
	}
	for i, n := range list {
		if n.State == proc.Running && (node == 0 || running[n.Side] > running[list[node-1].Side]) {
			node = i + 1
		}
	}
	return node
}

// connection returns the connection to the statement's target node.
func (s *shell) connection(st *statement) (grpc.ClientConnInterface, error) {
	n, err := s.targetNode(st)
	if err != nil {
		return nil, err
	}
	return s.nodes.Conn(n)
}

// call sends a request to the statement's target node and converts any error with explain.
func call[Q, A any](
	s *shell, ctx context.Context, st *statement, method func(api.KVClient, context.Context, Q, ...grpc.CallOption) (A, error), request Q,
) (answer A, err error) {
	conn, err := s.connection(st)
	if err != nil {
		return answer, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout)
	defer cancel()
	if err := s.loadRing(ctx, conn); err != nil {
		return answer, s.explain(st, err)
	}
	answer, err = method(api.NewKVClient(conn), ctx, request)
	if err != nil {
		return answer, s.explain(st, err)
	}
	return answer, nil
}

// loadRing fetches the node names and the replication factor, unless they are already known.
func (s *shell) loadRing(ctx context.Context, conn grpc.ClientConnInterface) error {
	if s.replicas > 0 {
		return nil
	}
	ring, err := api.NewClusterClient(conn).Ring(ctx, &api.RingRequest{})
	for _, m := range ring.GetMembers() {
		s.names[m.GetId()] = m.GetName()
	}
	s.replicas = min(int(ring.GetReplicas()), len(ring.GetMembers()))
	return err
}
