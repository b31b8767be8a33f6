package runbook

import (
	"encoding/json"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/proc"
)

// searchDomain is the suffix that a pod may omit from a DNS name.
const searchDomain = ".default.svc"

// containers emulates a container runtime. It runs the image's command with the environment
// of the image and of a manifest, in a network namespace and under a DNS name.
type containers struct {
	*cluster
	network *network
	hosts   string // the file that is mounted on /etc/hosts
}

func newContainers(t *testing.T, useTLS bool) *containers {
	c := &containers{cluster: newCluster(t, options{tls: useTLS}), network: newNetwork(t)}
	c.nodes, c.hosts = nil, c.writeFile("hosts", "")
	succeed(t, "mount", "--bind", c.hosts, "/etc/hosts")
	return c
}

// create adds a node, and checks that kvnode knows and accepts all its variables.
func (c *containers) create(name, host string, env []string) {
	t := c.t
	dockerfile := readFile(t, "deploy/Dockerfile")
	n := c.add(name)
	n.addr = host + ":7800"
	for _, v := range slices.Concat(regexp.MustCompile(`CAMBIUM_\w+=\S+`).FindAllString(dockerfile, -1), env) {
		n.container = append(n.container, n.localPaths(v))
	}
	n.dir = proc.Field(strings.Join(n.container, " "), "CAMBIUM_DIR")
	config := slices.Concat([]string{"env"}, n.container, []string{filepath.Join(n.bin, "kvnode"), "config"})
	succeed(t, append(config, "validate")...)
	origins := succeed(t, append(config, "show", "--origin")...)
	for _, v := range n.container {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "CAMBIUM_") {
			require.Regexp(t, name+`\b`, origins, "kvnode ignores this variable")
		}
	}
	var command []string
	require.NoError(t, json.Unmarshal([]byte(regexp.MustCompile(`(?m)^CMD (.*)`).FindStringSubmatch(dockerfile)[1]), &command))
	n.container = append(n.container, command...)
}

// up starts all nodes at new IP addresses.
func (c *containers) up() {
	hosts := "127.0.0.1 localhost\n"
	for _, n := range c.nodes {
		host, _, _ := net.SplitHostPort(n.addr)
		hosts += c.network.place(n) + " " + host + " " + strings.TrimSuffix(host, searchDomain) + "\n"
		n.addr, n.http = host+":7800", host+":7801"
	}
	c.writeFile("hosts", hosts)
	c.start(c.nodes...)
	c.waitHealthy()
}

// run founds the cluster, and then recreates all containers as a restart of the machines would.
func (c *containers) run() {
	c.up()
	data := c.writeDataset(100)
	for _, n := range c.nodes {
		n.stop()
	}
	c.up()
	c.kvctl("namespace", "create", "after-restart")
	c.kvctl("doctor", "--wait", "2m")
	data.verify(c.cluster)
}

// TestCompose has Docker Compose validate and expand the compose file, and runs its services.
func TestCompose(t *testing.T) {
	compose := deployTool(t, "docker-compose")
	if !isolate(t) {
		return
	}
	var project struct {
		Services map[string]struct {
			Environment map[string]string
			Healthcheck struct{ Test []string }
		}
	}
	config := succeed(t, compose, "-f", filepath.Join(root, "deploy/compose.yaml"), "config", "--format", "json")
	require.NoError(t, json.Unmarshal([]byte(config), &project))
	require.Len(t, project.Services, 3)
	c := newContainers(t, false)
	for name, service := range project.Services {
		var env []string
		for key, value := range service.Environment {
			env = append(env, key+"="+value)
		}
		c.create(name, name, env)
	}
	c.run()
	for _, n := range c.nodes {
		succeed(t, slices.Concat(n.wrapper, []string{"env", "PATH=" + n.bin}, project.Services[n.name].Healthcheck.Test[1:])...)
	}
}

// spawn starts a server other than kvnode, without waiting until it is ready.
func (c *cluster) spawn(path string, args ...string) {
	c.t.Helper()
	name := filepath.Base(path)
	server := c.supervisor.Add(name, filepath.Join(c.dir, name+".log"))
	require.NoError(c.t, server.Start(c.t.Context(), proc.Command{
		Path: "sh", Args: append([]string{"-c", `echo ready "$0"; exec "$0" "$@"`, path}, args...),
	}))
	c.spawned = append(c.spawned, server)
}
