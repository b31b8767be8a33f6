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

	"github.com/cambiumdb/cambium/internal/proc"
)

// shell carries out statements. It is not for use by several goroutines.
type shell struct {
	nodes cluster
	out   io.Writer
	// requestTimeout bounds each request, and settling each \wait.
	requestTimeout, waitTimeout time.Duration

	sessions    map[sessionKey]session
	actorEpochs map[actorKey][]uint64 // of a node's copies of a key, in the order in which they were shown
	names       map[uint64]string     // of nodes, by the numbers that the ring gives them
	replicas    int                   // how many nodes a key lives on
	keys        []string              // that were written: \wait compares them
}

// sessionKey is a key of a client; client is the node that --at named, 0 without.
type sessionKey struct {
	client int
	key    string
}

// session is what a client remembers of a key.
type session struct {
	context   []byte // of what it last read
	unknownOp []byte // the name of its last write whose outcome is unknown
	linear    bool   // that write was linearizable
}

type actorKey struct {
	key  string
	node uint64
}

// newShell returns a shell over nodes that prints to out.
func newShell(nodes cluster, out io.Writer) *shell {
	return &shell{
		nodes: nodes, out: out, requestTimeout: 10 * time.Second, waitTimeout: 30 * time.Second,
		sessions: map[sessionKey]session{}, actorEpochs: map[actorKey][]uint64{}, names: map[uint64]string{0: "register"},
	}
}

// errQuit ends a shell in order.
var errQuit = errors.New("quit")

// statementError is a statement that did not do what it was to do.
type statementError struct {
	code  int
	lines []string // the first says what, the others why and what to try
}

func (p *statementError) Error() string { return strings.Join(p.lines, "\n") }

func statementErrorf(code int, format string, args ...any) error {
	return &statementError{code, []string{fmt.Sprintf(format, args...)}}
}

// exec carries out a script and prints each statement before what it says. It returns the exit code of the first
// that fails; the others are left out, unless keepGoing. A script with a syntax error does nothing.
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
		if quit || stmtCode != exitOK && !keepGoing || ctx.Err() != nil {
			break
		}
	}
	return code, context.Cause(ctx)
}

// execStatement carries out a statement and prints what it says.
func (s *shell) execStatement(ctx context.Context, st *statement) (code int, quit bool) {
	err := s.checkNodes(st)
	if err == nil {
		err = st.verb.run(s, ctx, st)
	}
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

// checkNodes says which node of a statement there is not.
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
			return statementErrorf(exitUsage, "there is no node %d: %d nodes run in this demo", n, count)
		}
	}
	return nil
}

func (s *shell) printf(format string, args ...any) { fmt.Fprintf(s.out, format, args...) }

func (s *shell) name(node int) string { return s.nodes.List()[node-1].Name }

// targetNode is the node that a statement is for.
func (s *shell) targetNode(st *statement) (int, error) {
	list := s.nodes.List()
	if n := st.opts.at; n > 0 {
		if list[n-1].State != proc.Running {
			return 0, &statementError{exitUnavailable, []string{fmt.Sprintf("%s does not run: it is %s", list[n-1].Name, list[n-1].State), `try: \start ` + fmt.Sprint(n)}}
		}
		return n, nil
	}
	if n := defaultNode(list); n > 0 {
		return n, nil
	}
	return 0, &statementError{exitUnavailable, []string{"no node runs", `try: \start 1`}}
}

// defaultNode is the node that a client without a wish asks: the first that runs on the side with the most running nodes. 0:
// none runs.
func defaultNode(list []nodeInfo) (node int) {
	running := map[int]int{} // by side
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

// connection is the one to the node that a statement is for.
func (s *shell) connection(st *statement) (grpc.ClientConnInterface, error) {
	n, err := s.targetNode(st)
	if err != nil {
		return nil, err
	}
	return s.nodes.Conn(n)
}

// call carries out a request to the node that a statement is for.
func call[Q, A any](s *shell, ctx context.Context, st *statement, call func(api.KVClient, context.Context, Q, ...grpc.CallOption) (A, error), request Q) (answer A, err error) {
	conn, err := s.connection(st)
	if err != nil {
		return answer, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout)
	defer cancel()
	if err := s.loadRing(ctx, conn); err != nil {
		return answer, s.explain(st, err)
	}
	answer, err = call(api.NewKVClient(conn), ctx, request)
	if err != nil {
		return answer, s.explain(st, err)
	}
	return answer, nil
}

// loadRing asks a node once who is in the ring.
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
