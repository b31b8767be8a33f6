package runbook

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// node is a kvnode process with its configuration. A test may change the configuration between
// starts.
type node struct {
	c          *cluster
	name, dir  string
	addr, http string   // the values of --listen and --http
	bin        string   // directory of kvnode
	flags      []string // further flags; they come last, so they override the others
	wrapper    []string // a command that executes kvnode, such as nsenter

	server        *proc.Server
	expectRunning bool  // the latest start succeeded, so an exit is a crash
	logStart      int64 // size of the log before the latest start
}

// command returns the node's command line. It is the same on every start, as under systemd.
func (n *node) command(subcommand ...string) []string {
	c := n.c
	args := []string{
		"--name", n.name, "--dir", n.dir, "--listen", n.addr, "--http", n.http, "--memory", "128MiB",
		"--join", strings.Join(c.join, ","), "--bootstrap-expect", strconv.Itoa(c.options.nodes),
	}
	if c.tls {
		own := c.certFile("node-" + n.name)
		args = append(args, "--tls-ca", c.certFile("ca.crt"), "--tls-cert", own+".crt", "--tls-key", own+".key")
	}
	return slices.Concat(n.wrapper, []string{filepath.Join(n.bin, "kvnode")}, subcommand, args, n.flags)
}

// tryStart starts the node and waits until it is ready. If the node exits instead, the error
// contains the end of its log.
func (n *node) tryStart() error { return n.startUntil(n.c.t.Context()) }

func (n *node) startUntil(ctx context.Context) error {
	if info, err := os.Stat(n.logFile()); err == nil {
		n.logStart = info.Size()
	}
	argv := n.command("start")
	err := n.server.Start(ctx, proc.Command{Path: argv[0], Args: argv[1:], Timeout: waitTimeout})
	n.expectRunning = err == nil
	return err
}

// start starts the node and waits until it is ready.
func (n *node) start() {
	n.c.t.Helper()
	require.NoError(n.c.t, n.tryStart())
}

// stop sends SIGTERM and requires a clean exit.
func (n *node) stop() {
	n.c.t.Helper()
	ctx, cancel := context.WithTimeout(n.c.t.Context(), waitTimeout)
	defer cancel()
	require.NoError(n.c.t, n.server.Stop(ctx))
}

// kill sends SIGKILL.
func (n *node) kill() { n.server.Kill() }

// loseDisk kills the node and deletes its directory.
func (n *node) loseDisk() {
	n.c.t.Helper()
	n.kill()
	require.NoError(n.c.t, os.RemoveAll(n.dir))
}

// clusterID returns the cluster ID in the node's latest ready line.
func (n *node) clusterID() string { return proc.Field(n.server.ReadyLine(), "cluster") }

// issueCertificate creates or replaces the node's certificate.
func (n *node) issueCertificate(host string) {
	n.c.t.Helper()
	for _, ext := range []string{".crt", ".key"} {
		require.NoError(n.c.t, os.RemoveAll(n.c.certFile("node-"+n.name+ext)))
	}
	n.c.kvctl("cert", "create-node", n.name, "--ca-dir", n.c.certFile(""), "--host", host)
}

func (n *node) logFile() string { return filepath.Join(n.c.dir, n.name+".log") }

// log returns the node's output since its latest start.
func (n *node) log() string {
	n.c.t.Helper()
	b, err := os.ReadFile(n.logFile())
	require.NoError(n.c.t, err)
	return string(b[n.logStart:])
}

// waitLog waits until the node has logged a message that the procedure mentions.
func (n *node) waitLog(message string) {
	n.c.t.Helper()
	n.c.requireDocumented(message)
	n.c.eventually(fmt.Sprintf("%s logs %q", n.name, message), func() error { return contains(n.log(), message) })
}

func contains(text, part string) error {
	if !strings.Contains(text, part) {
		return fmt.Errorf("%q is missing from: %s", part, text[max(0, len(text)-2000):])
	}
	return nil
}

// get requests a path such as /readyz from the node's HTTP server, as the administrator.
func (n *node) get(path string) (status int, body string) {
	t := n.c.t
	t.Helper()
	scheme, transport := "http://", &http.Transport{DisableKeepAlives: true}
	if n.c.tls {
		files := n.c.admin()
		pair, err := tls.LoadX509KeyPair(files.Cert, files.Key)
		require.NoError(t, err)
		ca, err := os.ReadFile(files.CA)
		require.NoError(t, err)
		scheme, transport.TLSClientConfig = "https://", &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool()}
		transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(ca)
	}
	r, err := (&http.Client{Transport: transport, Timeout: waitTimeout}).Get(scheme + n.http + path)
	require.NoError(t, err)
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	return r.StatusCode, string(b)
}

// metric returns the sum of the series that start with prefix, which is a metric's name and
// optionally the start of its labels.
func (n *node) metric(prefix string) (sum float64) {
	t := n.c.t
	t.Helper()
	_, text := n.get("/metrics")
	found := false
	for line := range strings.Lines(text) {
		if rest, ok := strings.CutPrefix(line, prefix); ok && (strings.Contains(prefix, "{") || rest[0] == ' ' || rest[0] == '{') {
			value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
			require.NoError(t, err)
			sum, found = sum+value, true
		}
	}
	require.True(t, found, "%s does not export %s", n.name, prefix)
	return sum
}
