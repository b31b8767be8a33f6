package node

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
)

// loadConfig calls LoadConfig with the given file contents, environment and arguments.
func loadConfig(t *testing.T, text string, environ, args []string) (Config, error) {
	t.Helper()
	t.Chdir(t.TempDir())
	f := pflag.NewFlagSet("kvnode", pflag.ContinueOnError)
	AddFlags(f)
	if text != "" {
		require.NoError(t, os.WriteFile("c.yaml", []byte(text), 0o600))
		args = append(args, "--config", "c.yaml")
	}
	if err := f.Parse(args); err != nil {
		return Config{}, err
	}
	return LoadConfig(f, environ)
}

func TestLoadConfig(t *testing.T) {
	c, err := loadConfig(t, `
name: n1
dir: /data       # all of it
join: [10.0.0.2:7800, "10.0.0.3:7800"]
weight: 2
sync: per-second
# for nodes that are down
hints:
  bytes: 2GiB
operations: {limit: 100}
tls: {ca: ca.crt, cert: n1.crt}
`, []string{"CAMBIUM_WEIGHT=3", "CAMBIUM_LISTEN=10.0.0.1:7800", "CAMBIUM_TLS_KEY=n1.key", "CAMBIUM_PORT=tcp://10.1.2.3:7800", "HOME=/"},
		[]string{"--weight", "4", "--etcd", "10.0.0.9:2379", "--etcd", "https://10.0.0.8:2379", "--allow-faults", "--memory=512MiB"})
	require.NoError(t, err)
	origins := map[string]string{}
	for _, s := range settings {
		require.NotEmpty(t, s.help)
		if origin, ok := c.origins[s.key]; ok {
			origins[s.key] = s.get(&c) + " " + origin
		}
	}
	require.Equal(t, map[string]string{
		"name": "n1 c.yaml:2", "dir": "/data c.yaml:3", "join": "10.0.0.2:7800,10.0.0.3:7800 c.yaml:4", "sync": "per-second c.yaml:6",
		"hints.bytes": "2GiB c.yaml:9", "operations.limit": "100 c.yaml:10", "tls.ca": "ca.crt c.yaml:11",
		"tls.cert": "n1.crt c.yaml:11", "tls.key": "n1.key CAMBIUM_TLS_KEY",
		"weight": "4 --weight", "listen": "10.0.0.1:7800 CAMBIUM_LISTEN", "etcd": "10.0.0.9:2379,https://10.0.0.8:2379 --etcd",
		"allow-faults": "true --allow-faults", "memory": "512MiB --memory",
	}, origins)
	c.origins, c.Logger = nil, nil
	require.Equal(t, Config{
		Name: "n1", Dir: "/data", Listen: "10.0.0.1:7800", Join: []string{"10.0.0.2:7800", "10.0.0.3:7800"},
		Etcd: []string{"10.0.0.9:2379", "https://10.0.0.8:2379"}, Weight: 4, Replicas: 3, BootstrapWait: 3 * time.Second, Sync: SyncPerSecond,
		SyncSpacing: 3 * time.Millisecond, Memory: 512 << 20, HintBytes: 2 << 30, HintRate: 64 << 20,
		ScrubInterval: 24 * time.Hour, ScrubRate: 32 << 20, RepairInterval: 7 * 24 * time.Hour, RepairRate: 16 << 20, TransferRate: 128 << 20,
		ReapAfter: 6 * time.Hour, MaxClockOffset: 500 * time.Millisecond, MaxOperations: 100, MaxConnections: 1024,
		TLS: certs.Files{CA: "ca.crt", Cert: "n1.crt", Key: "n1.key"}, allowFaults: true, logLevel: slog.LevelInfo,
	}, c)
}

func TestConfigFileFromEnvironment(t *testing.T) {
	file := filepath.Join(t.TempDir(), "n.yaml")
	require.NoError(t, os.WriteFile(file, []byte("name: n1\ndir: d\n"), 0o600))
	c, err := loadConfig(t, "", []string{"CAMBIUM_CONFIG=" + file}, nil)
	require.NoError(t, err)
	require.Equal(t, "n1", c.Name)
	_, err = loadConfig(t, "", []string{"CAMBIUM_CONFIG=nowhere.yaml"}, nil)
	require.ErrorContains(t, err, "read configuration file: open nowhere.yaml")
}

// TestLoadConfigErrors checks that every problem is reported, with its origin and the valid range.
func TestLoadConfigErrors(t *testing.T) {
	for _, c := range []struct{ text, want string }{
		{"nam: n1\nwieght: 2", "c.yaml:1: nam: unknown setting; did you mean name?\nc.yaml:2: wieght: unknown setting; did you mean weight?"},
		{"tls:\n  cacert: x\n  foo-bar-baz-boo: 1", "c.yaml:2: tls.cacert: unknown setting; did you mean tls.cert?\n" +
			"c.yaml:3: tls.foo-bar-baz-boo: unknown setting; run kvnode config init to list all settings"},
		{"Name: n1", "c.yaml:1: Name: unknown setting; did you mean name?"},
		{"weight: 99", `c.yaml:1: weight is "99": want a number from 0.0625 to 16`},
		{"weight: .nan", `c.yaml:1: weight must be a plain number value`},
		{"replicas: 0", `c.yaml:1: replicas is "0": want a number from 1 to 7`},
		{"replicas: [3]", `c.yaml:1: replicas must be a plain number value`},
		{"sync: never", `c.yaml:1: sync is "never": want per-write, per-second or none`},
		{"memory: 1MiB", `c.yaml:1: memory is "1MiB": want 64MiB to 1024TiB`},
		{"memory: lots", `c.yaml:1: memory is "lots": want a whole number of bytes with an optional unit, such as 4096, 64MiB or 1.5GiB`},
		{"sync-spacing: -1ms", `c.yaml:1: sync-spacing is "-1ms": want a duration from 0s to 1s`},
		{"hints: {bytes: 0}", `c.yaml:1: hints.bytes is "0": want 1MiB to 1024TiB`},
		{"operations: {limit: 0}", `c.yaml:1: operations.limit is "0": want a number from 1 to 1048576`},
		{"operations: {bytes: 9MiB}", `c.yaml:1: operations.bytes is "9MiB": want 16MiB to 1024TiB`},
		{"meta: {peer-port: 65536}", `c.yaml:1: meta.peer-port is "65536": want a port from 0 to 65535`},
		{"name: n\ndir: d\nmeta: {client-port: 7803, peer-port: 7803}", "meta.client-port and meta.peer-port are both 7803"},
		{"name: n\ndir: d\nresp-advertise: db1:6379", "resp-advertise is db1:6379, but resp is empty"},
		{"hints: 5", `c.yaml:1: hints must be a mapping of key: value pairs`},
		{"listen: 7800", `c.yaml:1: listen is "7800": want host:port (put an IPv6 address in brackets)`},
		{"listen: 127.0.0.1:99999", `c.yaml:1: listen is "127.0.0.1:99999": invalid port "99999", want 0 to 65535`},
		{"advertise: 10.0.0.1:0", `c.yaml:1: advertise is "10.0.0.1:0": invalid port 0, want 1 to 65535`},
		{"advertise: 0.0.0.0:1", `c.yaml:1: advertise is "0.0.0.0:1": want a specific host, not a wildcard address`},
		{"gossip: db1:7946", `c.yaml:1: gossip is "db1:7946": invalid host "db1", want an IP address`},
		{"join: [a:1, b]", `c.yaml:1: join is "a:1,b": want host:port (put an IPv6 address in brackets)`},
		{"join: [[a:1]]", `c.yaml:1: join must be a plain list value`},
		{"etcd: https://a:1/x", `c.yaml:1: etcd is "https://a:1/x": want host:port, http://host:port or https://host:port`},
		{"insecure: yes", `c.yaml:1: insecure is "yes": want true or false`},
		{"log: {level: loud}", `c.yaml:1: log.level is "loud": want debug, info, warn or error`},
		{"name: a b", `c.yaml:1: name is "a b": invalid name "a b": use letters, digits, '.', '_' and '-', and start and end with a letter or digit`},
		{"zone: " + strings.Repeat("z", 64), `name is 64 bytes, the limit is 63`},
		{"name: n1\nname: n2", `c.yaml: invalid YAML: [2:1] mapping key "name" already defined at [1:1]`},
		{"name: [", "c.yaml: invalid YAML: "},
		{"- name", "c.yaml:1: the file must be a mapping of key: value pairs"},
		{"name: n1\n---\nname: n2", "c.yaml:3: the file must contain only one YAML document"},
		{"name: &a n1\ndir: *a", "c.yaml:1: name must be a plain string value"},
		{"name: !!binary bjE=", "c.yaml:1: name must be a plain string value"},
		{"dir: d", "name is required: set --name, CAMBIUM_NAME, or name in the configuration"},
		{"name: n\ndir: d\nbootstrap-expect: 3", "bootstrap-expect is 3, but join is empty"},
		{"bootstrap-expect: -1", "want the number of nodes of the new cluster"},
		{"name: n\ndir: d\ntls: {ca: a, key: secret}", `tls.ca is set, tls.cert is missing and tls.key is set: set all three or none`},
		{"name: n\ndir: d\ninsecure: true\ntls: {ca: a, cert: b, key: c}", `insecure is true and tls.ca is set: remove one of the two settings`},
		{"name: n\ndir: d\nclock-offset: 2", `clock-offset is "2": want a duration such as -1500ms`},
		{"name: n\ndir: d\nclock-offset: 2s", "clock-offset is 2s, but it is only for tests: also set allow-faults"},
		{"name: n\ndir: d\nlisten: 10.0.0.1:7800", "listen is 10.0.0.1:7800, which other machines can reach, but TLS is not configured"},
	} {
		t.Run(c.text, func(t *testing.T) {
			_, err := loadConfig(t, c.text, nil, nil)
			require.ErrorContains(t, err, c.want)
		})
	}
	_, err := loadConfig(t, "", []string{"CAMBIUM_WEIGHT=0"}, []string{"--name", "n1", "--dir", "d"})
	require.EqualError(t, err, `CAMBIUM_WEIGHT: weight is "0": want a number from 0.0625 to 16`)
	_, err = loadConfig(t, "", nil, []string{"--weight", "0"})
	require.ErrorContains(t, err, `invalid argument "0" for "--weight" flag: want a number from 0.0625 to 16`)
}

func TestCheckPlaintext(t *testing.T) {
	tls := certs.Files{CA: "ca.crt"}
	for _, c := range []struct {
		name string
		c    Config
		want string
	}{
		{"loopback", Config{Listen: "127.0.0.1:7800", HTTP: "localhost:7801", Gossip: "[::1]:0"}, ""},
		{"another loopback", Config{Listen: "127.8.8.8:7800"}, ""},
		{"listen", Config{Listen: "10.0.0.1:7800"}, "listen is 10.0.0.1:7800"},
		{"listen by name", Config{Listen: "db1:7800"}, "listen is db1:7800"},
		{"all addresses", Config{Listen: "0.0.0.0:7800"}, "listen is 0.0.0.0:7800"},
		{"all addresses, IPv6", Config{Listen: "[::]:7800"}, "listen is [::]:7800"},
		{"no host", Config{Listen: ":7800"}, "listen is :7800"},
		{"http", Config{Listen: "127.0.0.1:7800", HTTP: "10.0.0.1:7801"}, "http is 10.0.0.1:7801"},
		{"gossip", Config{Listen: "127.0.0.1:7800", Gossip: "10.0.0.1:7802"}, "gossip is 10.0.0.1:7802"},
		{"name that starts with localhost", Config{Listen: "localhost.example.com:1"}, "listen is localhost.example.com:1"},
		{"TLS", Config{Listen: "10.0.0.1:7800", HTTP: "10.0.0.1:7801", TLS: tls}, ""},
		{"insecure", Config{Listen: "10.0.0.1:7800", Insecure: true}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := c.c.checkPlaintext()
			if c.want == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, c.want+", which other machines can reach, but TLS is not configured")
		})
	}
}

// TestConfigTemplate checks that the template lists every setting and yields the defaults, both as
// written and with its settings uncommented.
func TestConfigTemplate(t *testing.T) {
	var b bytes.Buffer
	require.NoError(t, WriteConfigTemplate(&b))
	want, err := loadConfig(t, "", nil, []string{"--name", "n1", "--dir", "/var/lib/cambium"})
	require.NoError(t, err)
	for _, text := range []string{
		b.String(), regexp.MustCompile(`(?m)^#(?:  )?[a-z0-9-]+:`).ReplaceAllStringFunc(b.String(), func(line string) string { return line[1:] }),
	} {
		c, err := loadConfig(t, text, nil, nil)
		require.NoError(t, err, text)
		for _, s := range settings {
			require.Equal(t, s.get(&want), s.get(&c), s.key)
			if text != b.String() {
				require.Contains(t, c.origins[s.key], "c.yaml:", s.key)
			}
		}
	}
}

// TestWriteYAML checks that the output loads as the same configuration, even if values need
// quoting.
func TestWriteYAML(t *testing.T) {
	c, err := loadConfig(t, "", []string{"CAMBIUM_TLS_CERT=c: #1.crt"},
		[]string{"--name=1", "--dir", `/a "b"\\c`, "--listen=[::1]:7800", "--join=[fe80::1]:1,b:2", "--tls-ca=null", "--tls-key=~", "--memory=1GiB"})
	require.NoError(t, err)
	var plain, origins bytes.Buffer
	require.NoError(t, c.WriteYAML(&plain, false))
	require.NoError(t, c.WriteYAML(&origins, true))
	require.Contains(t, origins.String(), "\nweight: 1                              # default\n")
	require.Contains(t, origins.String(), "\ntls:\n  ca: \"null\"                           # --tls-ca\n")
	for _, text := range []string{plain.String(), origins.String()} {
		again, err := loadConfig(t, text, nil, nil)
		require.NoError(t, err, text)
		again.origins, again.Logger, c.origins, c.Logger = nil, nil, nil, nil
		require.Equal(t, c, again)
	}
}

func TestLoadCertificates(t *testing.T) {
	c := &Config{Name: "n1"}
	s, err := c.loadCertificates()
	require.NoError(t, err)
	require.Nil(t, s)
	o := certs.Options{CADir: t.TempDir()}
	ca, err := certs.CreateCA(o)
	require.NoError(t, err)
	p, err := certs.CreateNode(o, "n1", []string{"localhost"})
	require.NoError(t, err)
	c.TLS = certs.Files{CA: ca.Cert, Cert: p.Cert, Key: p.Key}
	s, err = c.loadCertificates()
	require.NoError(t, err)
	require.NotNil(t, s)
	c.Name = "n2"
	_, err = c.loadCertificates()
	require.ErrorContains(t, err, "belongs to node n1, but this is node n2; create one with kvctl cert create-node n2")
	p, err = certs.CreateClient(o, "n2", certs.Access{})
	require.NoError(t, err)
	c.TLS.Cert, c.TLS.Key = p.Cert, p.Key
	_, err = c.loadCertificates()
	require.ErrorContains(t, err, "belongs to client n2, but this is node n2")
}

// FuzzConfigFile checks that no file causes a panic, and that every parse error names the file.
func FuzzConfigFile(f *testing.F) {
	var b bytes.Buffer
	if err := WriteConfigTemplate(&b); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	for _, text := range []string{"", "tls: {ca: a}\njoin: [a:1]\n", "- a", "a: &x b\nc: *x", "? a\n: b", "<<: {name: a}", "\"name\": |\n  x"} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, content []byte) {
		set, problems := parseYAML("c.yaml", content)
		for _, p := range problems {
			if !strings.HasPrefix(p.Error(), "c.yaml:") {
				t.Errorf("error does not name the file: %v", p)
			}
		}
		buildConfig(set)
	})
}

func TestSharedAddressIsRefused(t *testing.T) {
	c := Config{Name: "n1", Dir: "d", Listen: "127.0.0.1:7800", HTTP: "127.0.0.1:7800"}
	require.ErrorContains(t, c.Validate(), "listen and http are both 127.0.0.1:7800")
}
