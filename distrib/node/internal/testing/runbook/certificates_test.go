package runbook

import (
	"crypto/tls"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
)

// shellBlocks returns the sh blocks in a section of a document.
func shellBlocks(t *testing.T, file, heading string) (blocks []string) {
	_, section, _ := strings.Cut(readFile(t, file), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, m := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, m[1])
	}
	require.NotEmpty(t, blocks, "%s has no commands under %q", file, heading)
	return blocks
}

// shell runs a script in the cluster's directory, and returns its output.
func (c *cluster) shell(script string) string {
	c.t.Helper()
	return succeed(c.t, "env", "-C", c.dir, "PATH="+c.bin+":"+os.Getenv("PATH"), "sh", "-ec", script)
}

// forAllNodes repeats the line of a script that is about n1 for each node.
func (c *cluster) forAllNodes(script string) string {
	return regexp.MustCompile(`.*\bn1\b.*\n`).ReplaceAllStringFunc(script, func(line string) (lines string) {
		for _, n := range c.nodes {
			lines += strings.NewReplacer("n1", n.name, "10.0.0.1", "127.0.0.1").Replace(line)
		}
		return lines
	})
}

// requireTokenStatus reads a key from each node with the token in a file.
func (c *cluster) requireTokenStatus(file string, want int) {
	t := c.t
	t.Helper()
	c.kvctl("put", "k", "v")
	token, err := os.ReadFile(filepath.Join(c.dir, file))
	require.NoError(t, err)
	admin, err := certs.Load(c.admin())
	require.NoError(t, err)
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{RootCAs: admin.ClientTLS().RootCAs}}
	for _, n := range c.nodes {
		q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+n.http+"/v1/kv/k", nil)
		require.NoError(t, err)
		q.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
		r, err := transport.RoundTrip(q)
		require.NoError(t, err)
		require.NoError(t, r.Body.Close())
		require.Equal(t, want, r.StatusCode, "%s on %s", file, n.name)
	}
}

// TestAnotherCA runs the commands of the security guide with an intermediate CA from OpenSSL.
func TestAnotherCA(t *testing.T) {
	deployTool(t, "openssl")
	c := newCluster(t, options{tls: true})
	c.shell(`cd certs; rm ./*
		openssl req -x509 -newkey rsa:2048 -noenc -keyout root.key -out ca.crt -subj /CN=root
		openssl req -x509 -newkey rsa:2048 -noenc -keyout issuer.key -out issuer.crt -subj /CN=issuer -CA ca.crt -CAkey root.key
	` + c.forAllNodes(strings.Join(shellBlocks(t, "docs/operating/security.md", "Use another CA"), "")))
	c.start(c.nodes...)
	c.waitHealthy()
	c.kvctl("doctor", "--wait", "2m") // a lifetime of a week causes no warning
	c.requireTokenStatus("certs/sessions.token", http.StatusOK)
}

// TestReplaceCA runs the commands of the security guide under load.
func TestReplaceCA(t *testing.T) {
	c := startCluster(t, options{procedure: "Restarting nodes", tls: true})
	steps := shellBlocks(t, "docs/operating/security.md", "Replace the CA")
	data, load := c.writeDataset(100), c.startLoad()
	install := func(ca string) {
		c.shell("cp " + ca + " next.crt; mv next.crt certs/ca.crt")
		for _, n := range c.nodes {
			n.restart(load.waitProgress)
		}
	}
	c.shell("kvctl cert create-token sessions --ca-dir certs >old.token")

	c.shell(steps[0])
	install("both.crt")
	c.shell(c.forAllNodes(steps[1]) + "mv new-ca/node-* new-ca/client-* certs")
	c.requireTokenStatus("old.token", http.StatusOK)
	c.requireTokenStatus("sessions.token", http.StatusOK)
	install("new-ca/ca.crt")
	c.requireTokenStatus("old.token", http.StatusUnauthorized)
	c.requireTokenStatus("sessions.token", http.StatusOK)

	load.verify()
	data.verify(c)
}
