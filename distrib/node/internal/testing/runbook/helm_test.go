package runbook

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"math/rand/v2"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var update = flag.Bool("update", false, "rewrite the manifests in deploy/kubernetes")

const chart = root + "/deploy/helm/cambium"

// allFeatures turns on the parts of the chart that are off by default.
var allFeatures = []string{"--set", "nodes=5,zones.required=true,zones.names={a,b,c},storage.className=fast,redis.port=6380," +
	"redis.advertise=192.0.2.1:6379,http.enabled=false,tls.certManager.enabled=true,serviceMonitor.enabled=true," +
	"serviceMonitor.labels.release=prometheus,backup.location=s3://bucket/prefix,backup.encryptionSecret=key," +
	"nodeSelector.disk=ssd,extraEnv[0].name=CAMBIUM_SYNC,extraEnv[0].value=per-second"}

func helm(t *testing.T, args ...string) string {
	t.Helper()
	out, err := exec.Command(testenv.Helm(t), args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

// object has the fields of a Kubernetes object that the tests read.
type object struct {
	Kind     string
	Metadata struct{ Name, Namespace string }
	Spec     struct {
		DNSNames    []string `yaml:"dnsNames"`
		IPAddresses []string `yaml:"ipAddresses"`
		URIs        []string `yaml:"uris"`
		Usages      []string
	}
}

// render returns the objects of a chart, by "KIND/NAME".
func render(t *testing.T, args ...string) map[string]object {
	objects := map[string]object{}
	for document := range strings.SplitSeq(helm(t, append([]string{"template"}, args...)...), "\n---\n") {
		var o object
		require.NoError(t, yaml.Unmarshal([]byte(document), &o), document)
		key := o.Kind + "/" + o.Metadata.Name
		require.NotContains(t, objects, key)
		objects[key] = o
	}
	return objects
}

func TestChartPassesLint(t *testing.T) {
	helm(t, "lint", "--strict", chart)
	helm(t, append([]string{"lint", "--strict", chart}, allFeatures...)...)
	helm(t, "lint", "--strict", chart, "--set", "nodes=1,redis.enabled=false,backup.enabled=false,networkPolicy.enabled=false")
}

func TestChartRejectsBadValues(t *testing.T) {
	for _, value := range []string{
		"replicas=3", "nodes=0", "storage.size=50", "redis.port=7800", "redis.port=7801", "http.port=80", "resources.limits=null",
		"nodes=null", "resources=null", "backup.keep=0", "backup.location=/tmp/backups", "tls.certManager.issuerRef.kind=Issuer",
	} {
		out, err := exec.Command(testenv.Helm(t), "template", chart, "--set", value).CombinedOutput()
		require.Error(t, err, value)
		key, _, _ := strings.Cut(value, "=")
		require.Contains(t, string(out), strings.Split(key, ".")[0])
	}
}

// TestManifestsAreGenerated compares deploy/kubernetes with the chart's output for its default
// values.
func TestManifestsAreGenerated(t *testing.T) {
	const header = "# Generated from deploy/helm/cambium. Do not edit.\n" +
		"# To regenerate: go test ./distrib/node/internal/testing/runbook -run Manifests -update\n"
	onlyForHelm := regexp.MustCompile(`(?m)^( *(app.kubernetes.io/(instance|managed-by)|helm.sh/chart|namespace|# Source): .*)?\n`)
	for file, templates := range map[string][]string{
		"cambium": {"services", "nodes"}, "admin": {"admin"}, "backup": {"backup"}, "network-policy": {"network-policy"},
	} {
		args := []string{"template", "cambium", chart, "--namespace", "default"}
		for _, name := range templates {
			args = append(args, "--show-only", "templates/"+name+".yaml")
		}
		want := header + onlyForHelm.ReplaceAllString(helm(t, args...), "")
		path := "deploy/kubernetes/" + file + ".yaml"
		if *update {
			require.NoError(t, os.WriteFile(filepath.Join(root, path), []byte(want), 0o644))
		}
		require.Equal(t, want, readFile(t, path), "%s is stale; run this test with -update", path)
	}
}

// TestSubchart includes the chart twice in an application's chart.
func TestSubchart(t *testing.T) {
	parent := t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(parent, "charts", "cambium"), os.DirFS(chart)))
	require.NoError(t, os.WriteFile(filepath.Join(parent, "Chart.yaml"), []byte(`
apiVersion: v2
name: shop
version: 1.0.0
dependencies:
  - {name: cambium, version: "*", condition: cambium.enabled}
  - {name: cambium, version: "*", alias: sessionStore}
`), 0o644))
	objects := render(t, "shop", parent, "--namespace", "prod", "--set", "global.region=eu,cambium.enabled=true,sessionStore.nodes=1")
	require.Contains(t, objects, "StatefulSet/shop-cambium")
	require.Contains(t, objects, "StatefulSet/shop-sessionstore")
	for key, o := range objects {
		require.Equal(t, "prod", o.Metadata.Namespace, key)
	}
}

func TestLongNamesStayDistinct(t *testing.T) {
	prefix := strings.Repeat("x", 50)
	other := render(t, prefix+"b", chart)
	for key := range render(t, prefix+"a", chart) {
		require.NotContains(t, other, key)
		if name, ok := strings.CutPrefix(key, "CronJob/"); ok {
			require.LessOrEqual(t, len(name), 52)
		}
	}
}

// TestChartRequestsUsableCertificates issues the certificates as cert-manager would, and loads
// them as a node and kvctl do.
func TestChartRequestsUsableCertificates(t *testing.T) {
	objects := render(t, append([]string{"cambium", chart, "--namespace", "prod"}, allFeatures...)...)
	ca, err := certs.CreateCA(certs.Options{CADir: t.TempDir()})
	require.NoError(t, err)
	for name, want := range map[string]string{
		"0": "node cambium-0", "4": "node cambium-4", "admin": "client admin (admin)", "backup": "client backup (admin)",
	} {
		security, err := certs.Load(issueRequested(t, ca, objects["Certificate/cambium-"+name]))
		require.NoError(t, err)
		require.Equal(t, want, security.Identity().String())
	}
	spec := objects["Certificate/cambium-4"].Spec
	require.Subset(t, spec.DNSNames, []string{"cambium-4.cambium", "cambium-4.cambium.prod.svc", "cambium-client.prod.svc", "localhost"})
	require.Equal(t, []string{"192.0.2.1"}, spec.IPAddresses)
}

// issueRequested signs the certificate that an object of the kind Certificate describes.
func issueRequested(t *testing.T, ca certs.Pair, request object) certs.Files {
	template := &x509.Certificate{DNSNames: request.Spec.DNSNames, NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(time.Hour)}
	for _, text := range request.Spec.URIs {
		uri, err := url.Parse(text)
		require.NoError(t, err)
		template.URIs = append(template.URIs, uri)
	}
	for _, text := range request.Spec.IPAddresses {
		template.IPAddresses = append(template.IPAddresses, net.ParseIP(text))
	}
	usages := map[string]x509.ExtKeyUsage{"server auth": x509.ExtKeyUsageServerAuth, "client auth": x509.ExtKeyUsageClientAuth}
	for _, name := range request.Spec.Usages {
		if usage, ok := usages[name]; ok {
			template.ExtKeyUsage = append(template.ExtKeyUsage, usage)
		}
	}
	issuer, err := tls.LoadX509KeyPair(ca.Cert, ca.Key)
	require.NoError(t, err)
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	certDER, err := x509.CreateCertificate(rand.NewChaCha8([32]byte{}), template, issuer.Leaf, key.Public(), issuer.PrivateKey)
	require.NoError(t, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	dir := t.TempDir()
	files := certs.Files{CA: ca.Cert, Cert: filepath.Join(dir, "tls.crt"), Key: filepath.Join(dir, "tls.key")}
	require.NoError(t, os.WriteFile(files.Cert, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}), 0o600))
	require.NoError(t, os.WriteFile(files.Key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), 0o600))
	return files
}
