package runbook

import (
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/freeport"
	"github.com/cambiumdb/cambium/internal/testenv"
)

// manifests holds Kubernetes objects as YAML, by KIND/NAME.
type manifests map[string]string

// yamlField returns the value at a path such as spec.ports.
func yamlField[T any](t *testing.T, document, path string) (value T) {
	t.Helper()
	p, err := yaml.PathString("$." + path)
	require.NoError(t, err)
	require.NoError(t, p.Read(strings.NewReader(document), &value), path)
	return value
}

// podSpec holds the fields of a pod that decide how its processes run.
type podSpec struct {
	Containers []containerSpec
	Volumes    []struct {
		Name   string
		Secret struct {
			Name string `json:"secretName"`
		}
		Claim struct {
			Name string `json:"claimName"`
		} `json:"persistentVolumeClaim"`
	}
}

type containerSpec struct {
	Command []string
	Env     []struct {
		Name, Value string
		From        struct {
			Field struct {
				Path string `json:"fieldPath"`
			} `json:"fieldRef"`
		} `json:"valueFrom"`
	}
	EnvFrom []struct {
		ConfigMap struct{ Name string } `json:"configMapRef"`
	} `json:"envFrom"`
	Mounts []struct {
		Name string
		Path string `json:"mountPath"`
	} `json:"volumeMounts"`
}

// install runs the README's commands, with the given body for a shell function kubectl.
func (c *cluster) install(kubectl string) {
	deploy, err := filepath.Abs(filepath.Join(root, "deploy"))
	require.NoError(c.t, err)
	require.NoError(c.t, os.Symlink(deploy, filepath.Join(c.dir, "deploy")))
	c.shell("kubectl() { " + kubectl + "; }\n" + shellBlocks(c.t, "deploy/README.md", "Kubernetes")[0])
}

// render returns the objects that the README's commands create. It replaces the cluster's CA.
func (c *cluster) render(kubectl string) manifests {
	require.NoError(c.t, os.RemoveAll(c.certFile("")))
	c.install(fmt.Sprintf(`{ echo ---; if [ $1 = apply ]; then %[1]q kustomize $3; else %[1]q "$@" --dry-run=client -o yaml; fi; } >>objects`, kubectl))
	m := manifests{}
	for _, document := range strings.Split(c.shell("cat objects"), "---\n")[1:] {
		m[yamlField[string](c.t, document, "kind")+"/"+yamlField[string](c.t, document, "metadata.name")] = document
	}
	return m
}

// mount creates a directory for each volume of a pod. The result maps mount paths to them.
func (m manifests) mount(c *cluster, pod podSpec) *strings.Replacer {
	var paths []string
	for _, v := range pod.Volumes {
		dir := filepath.Join("volumes", v.Secret.Name+v.Claim.Name)
		require.NoError(c.t, os.MkdirAll(filepath.Join(c.dir, dir), 0o700))
		if v.Claim.Name != "" {
			require.Contains(c.t, m, "PersistentVolumeClaim/"+v.Claim.Name)
		} else {
			for file, text := range yamlField[map[string]string](c.t, m["Secret/"+v.Secret.Name], "data") {
				b, err := base64.StdEncoding.DecodeString(text)
				require.NoError(c.t, err)
				c.writeFile(filepath.Join(dir, file), string(b))
			}
		}
		for _, mount := range pod.Containers[0].Mounts {
			if mount.Name == v.Name {
				paths = append(paths, mount.Path, filepath.Join(c.dir, dir))
			}
		}
	}
	return strings.NewReplacer(paths...)
}

// envArgs returns the arguments of env(1) that run a command as in the named pod.
func (m manifests) envArgs(c *cluster, pod podSpec, name string, command ...string) (args []string) {
	for _, from := range pod.Containers[0].EnvFrom {
		if from.ConfigMap.Name != "" {
			for key, value := range yamlField[map[string]string](c.t, m["ConfigMap/"+from.ConfigMap.Name], "data") {
				args = append(args, key+"="+value)
			}
		}
	}
	fields := map[string]string{"metadata.name": name, "metadata.namespace": "default"}
	var references []string
	for _, v := range pod.Containers[0].Env {
		value := strings.NewReplacer(references...).Replace(v.Value) + fields[v.From.Field.Path]
		args, references = append(args, v.Name+"="+value), append(references, "$("+v.Name+")", value)
	}
	args, paths := append(args, command...), m.mount(c, pod)
	for i := range args {
		args[i] = paths.Replace(args[i])
	}
	return args
}

// TestKubernetesPods runs the commands of all pods, and uses the probes and the client service.
func TestKubernetesPods(t *testing.T) {
	kubectl := deployTool(t, "kubectl")
	if !isolate(t) {
		return
	}
	c := newContainers(t, true)
	m := c.render(kubectl)
	for i := range 3 {
		name := fmt.Sprintf("cambium-%d", i)
		c.create(name, name+".cambium"+searchDomain, m.envArgs(c.cluster, yamlField[podSpec](t, m["StatefulSet/cambium"], "spec.template.spec"), name))
	}
	c.run()
	c.checkProbes(m["StatefulSet/cambium"])
	c.checkClientService(m)

	exec := func(pod podSpec, command ...string) string {
		return succeed(t, slices.Concat([]string{"env", "-i", "PATH=" + c.bin + ":" + os.Getenv("PATH")}, m.envArgs(c.cluster, pod, "", command...))...)
	}
	backup := yamlField[podSpec](t, m["CronJob/cambium-backup"], "spec.jobTemplate.spec.template.spec")
	admin := yamlField[podSpec](t, m["Deployment/cambium-admin"], "spec.template.spec")
	for range 8 {
		exec(backup, backup.Containers[0].Command...)
	}
	output := exec(admin, "sh", "-ec", strings.ReplaceAll(shellBlocks(t, "deploy/README.md", "Kubernetes")[1], "kubectl exec deploy/cambium-admin --", ""))
	require.Equal(t, 7, strings.Count(output, "  ok  "), output)
	exec(admin, "sh", "-ec", `kvctl backup restore "$BACKUP_LOCATION" --into restored`)
	c.nodes[0].kill()
	exec(backup, backup.Containers[0].Command...)

	// The job prunes even if it cannot create a backup.
	exec(backup, append([]string{"BACKUP_KEEP=2", "CAMBIUM_CERT=missing", "sh", "-c", `! "$@"`, "sh"}, backup.Containers[0].Command...)...)
	require.Equal(t, 2, strings.Count(exec(admin, "sh", "-ec", `kvctl backup verify "$BACKUP_LOCATION"`), "  ok  "))
}

// portsByName returns the numbers in a list of ports.
func portsByName(t *testing.T, document, path string) map[string]string {
	type port struct {
		Name          string
		Port          int
		ContainerPort int `json:"containerPort"`
	}
	ports := map[string]string{}
	for _, p := range yamlField[[]port](t, document, path) {
		ports[p.Name] = strconv.Itoa(p.Port + p.ContainerPort)
	}
	return ports
}

func (c *containers) checkProbes(statefulSet string) {
	const container = "spec.template.spec.containers[0]."
	ports := portsByName(c.t, statefulSet, container+"ports")
	for _, name := range []string{"livenessProbe", "readinessProbe"} {
		probe := yamlField[struct{ Scheme, Port, Path string }](c.t, statefulSet, container+name+".httpGet")
		require.Empty(c.t, probe.Scheme)
		for _, n := range c.nodes {
			c.eventually(name+" succeeds", func() error {
				r, err := http.Get("http://" + n.name + ".cambium:" + ports[probe.Port] + probe.Path)
				require.NoError(c.t, err)
				require.NoError(c.t, r.Body.Close())
				return contains(r.Status, "200 OK")
			})
		}
	}
}

// checkClientService points the service's name at one pod, and uses each of its ports.
func (c *containers) checkClientService(m manifests) {
	const host = "cambium-client" + searchDomain
	t, ca := c.t, c.certFile("ca.crt")
	c.shell(fmt.Sprintf("echo %s%d %s >>hosts", subnet, c.network.hosts, host))
	ports := portsByName(t, m["Service/cambium-client"], "spec.ports")
	token := strings.TrimSpace(c.kvctl("cert", "create-token", "app", "--ca-dir", c.certFile("")))
	succeed(t, testenv.Tool(t, "redis-cli"), "--tls", "--cacert", ca, "-h", host, "-p", ports["redis"], "-a", token, "set", "greeting", "hello")
	require.Equal(t, "hello", succeed(t, testenv.Tool(t, "curl"), "-fsS", "--noproxy", host, "--cacert", ca, "--oauth2-bearer", token,
		"https://"+host+":"+ports["http"]+"/v1/kv/greeting"))
	require.Contains(t, c.kvctl("get", "greeting", "--endpoint", host+":"+ports["grpc"]), "hello")

	type port struct{ Port int }
	require.ElementsMatch(t,
		yamlField[[]port](t, m["Service/cambium-client"], "spec.ports"), yamlField[[]port](t, m["NetworkPolicy/cambium"], "spec.ingress[1].ports"))
}

// TestKubernetesAPI follows the README with a real API server, which checks the schema, the values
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
	kube := fmt.Sprintf("%q --kubeconfig %q --cache-dir %q --server https://%s --certificate-authority %q --token secret --warnings-as-errors",
		kubectl, c.writeFile("kubeconfig", ""), filepath.Join(c.dir, "cache"), addrs[2], c.certFile("ca.crt"))
	c.eventually("the API server is ready", func() error {
		return execute(t, "sh", "-c", kube+" label namespace default pod-security.kubernetes.io/warn=restricted").err()
	})
	newCluster(t, options{}).install(kube + ` "$@" --validate=strict`) // in a directory without a CA
}
