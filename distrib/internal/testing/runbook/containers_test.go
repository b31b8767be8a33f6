package runbook

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/freeport"
	"github.com/cambiumdb/cambium/internal/proc"
)

const statefulSetFile = "deploy/kubernetes/cambium.yaml"

// containers stands in for a container runtime. It runs the image's command with the environment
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
	if c.tls {
		n.issueCertificate(host)
	}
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
		hosts += c.network.place(n) + " " + host + "\n"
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

// TestStatefulSetPods runs the pods of the StatefulSet and requests their probes.
func TestStatefulSetPods(t *testing.T) {
	if !isolate(t) {
		return
	}
	type probe struct {
		HTTPGet struct{ Path string } `json:"httpGet"`
	}
	var pod struct {
		Env []struct {
			Name, Value string
			From        struct {
				Field struct {
					Path string `json:"fieldPath"`
				} `json:"fieldRef"`
			} `json:"valueFrom"`
		}
		Liveness  probe `json:"livenessProbe"`
		Readiness probe `json:"readinessProbe"`
	}
	documents := strings.Split(readFile(t, statefulSetFile), "\n---\n")
	path, err := yaml.PathString("$.spec.template.spec.containers[0]")
	require.NoError(t, err)
	require.NoError(t, path.Read(strings.NewReader(documents[len(documents)-1]), &pod))

	c := newContainers(t, true)
	for i := range 3 {
		name := fmt.Sprintf("cambium-%d", i)
		fields := map[string]string{"metadata.name": name, "metadata.namespace": "default"}
		var env, references []string
		for _, v := range pod.Env {
			value := strings.NewReplacer(references...).Replace(v.Value) + fields[v.From.Field.Path]
			env, references = append(env, v.Name+"="+value), append(references, "$("+v.Name+")", value)
		}
		c.create(name, name+".cambium.default.svc", env)
	}
	c.run()
	for _, n := range c.nodes {
		for _, p := range []probe{pod.Liveness, pod.Readiness} {
			c.eventually(p.HTTPGet.Path+" succeeds", func() error {
				r, err := http.Get("http://" + proc.Field(n.server.ReadyLine(), "metrics") + p.HTTPGet.Path)
				require.NoError(t, err)
				require.NoError(t, r.Body.Close())
				return contains(r.Status, "200 OK")
			})
		}
	}
}

// TestKubernetesAPI applies the manifest to a real API server, which checks the schema, the values
// and the restricted Pod Security Standard. No kubelet runs the pods.
func TestKubernetesAPI(t *testing.T) {
	etcd, apiServer, kubectl := deployTool(t, "etcd"), deployTool(t, "kube-apiserver"), deployTool(t, "kubectl")
	c := newCluster(t, options{nodes: 1, tls: true})
	addrs, err := freeport.Find("127.0.0.1", 3)
	require.NoError(t, err)
	_, port, _ := net.SplitHostPort(addrs[2])
	c.spawn(etcd, "--data-dir", filepath.Join(c.dir, "etcd"), "--listen-peer-urls", "http://"+addrs[0],
		"--listen-client-urls", "http://"+addrs[1], "--advertise-client-urls", "http://"+addrs[1])
	c.spawn(apiServer, "--etcd-servers", "http://"+addrs[1], "--bind-address", "127.0.0.1", "--secure-port", port,
		"--advertise-address", "192.0.2.1", "--service-cluster-ip-range", "10.96.0.0/24",
		"--tls-cert-file", c.certFile("node-n1.crt"), "--tls-private-key-file", c.certFile("node-n1.key"),
		"--token-auth-file", c.writeFile("tokens", "secret,admin,admin,system:masters\n"),
		"--service-account-issuer", "test", "--service-account-key-file", c.certFile("ca.crt"),
		"--service-account-signing-key-file", c.certFile("ca.key"))
	kube := func(args ...string) error {
		return execute(t, append([]string{
			kubectl, "--kubeconfig", c.writeFile("kubeconfig", ""), "--cache-dir", filepath.Join(c.dir, "cache"),
			"--server", "https://" + addrs[2], "--certificate-authority", c.certFile("ca.crt"), "--token", "secret",
			"--warnings-as-errors",
		}, args...)...).err()
	}
	c.eventually("the API server is ready", func() error {
		return kube("label", "namespace", "default", "pod-security.kubernetes.io/warn=restricted")
	})
	require.NoError(t, kube("apply", "--validate=strict", "-f", filepath.Join(root, statefulSetFile)))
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
