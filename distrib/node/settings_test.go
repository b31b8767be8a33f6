package node

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/lsm/private"
)

var update = flag.Bool("update", false, "regenerate docs/reference/config.md")

// TestTuningSettings checks that each tuning setting changes exactly its own engine or replica
// option, whether it comes from a flag, the environment or a file.
func TestTuningSettings(t *testing.T) {
	type targets struct {
		engine    engine.Options
		syncLimit time.Duration
	}
	targetsOf := func(c Config) targets {
		c, err := c.resolve()
		require.NoError(t, err)
		n := &Node{cfg: c}
		return targets{c.engineOptions(), n.options("").SyncIntervalLimit}
	}
	defaults := targets{engine.Options{
		MemoryBudget:               new(Config).planMemory(sysinfo.AvailableMemory()).engine,
		DisableWALAndL0Compression: true, PaceCompactions: true,
		MaxKeyBytes: core.MaxStoreKeyBytes, MaxValueBytes: core.MaxStoreValueBytes, VerifyRate: 32 << 20,
	}, 3 * time.Millisecond}
	private.Of(&defaults.engine).AdaptiveCachePrepopulation = true
	require.Equal(t, defaults, targetsOf(Config{Name: "n1", Dir: "d"}))

	for _, test := range []struct {
		key, value string
		change     func(*targets)
	}{
		{"memory", "96MiB", func(w *targets) { w.engine.MemoryBudget = 96 << 20 }},
		{"engine.compress-wal-and-l0", "true", func(w *targets) { w.engine.DisableWALAndL0Compression = false }},
		{"engine.pace-compactions", "false", func(w *targets) { w.engine.PaceCompactions = false }},
		{"sync-spacing", "500us", func(w *targets) { w.syncLimit = 500 * time.Microsecond }},
		{"sync-spacing", "0s", func(w *targets) { w.syncLimit = -1 }},
	} {
		t.Run(test.key+"="+test.value, func(t *testing.T) {
			s, ok := lookupSetting(test.key)
			require.True(t, ok)
			want := defaults
			test.change(&want)
			check := func(source, file string, environ []string, args ...string) {
				c, err := loadConfig(t, file, environ, append(args, "--name=n1", "--dir=d"))
				require.NoError(t, err, source)
				require.Equal(t, want, targetsOf(c), source)
			}
			check("flag", "", nil, "--"+s.flagName()+"="+test.value)
			check("environment", "", []string{s.envName() + "=" + test.value})
			check("file", strings.Replace(s.key, ".", ":\n  ", 1)+": "+test.value, nil)
		})
	}
}

// TestSyncSetting checks the durability that a node requests for the writes that it coordinates.
func TestSyncSetting(t *testing.T) {
	for flag, want := range map[string]core.Sync{
		"--zone=a": core.SyncNow, "--sync=per-write": core.SyncNow, "--sync=per-second": core.SyncSoon, "--sync=none": core.SyncLater,
	} {
		c, err := loadConfig(t, "", nil, []string{flag, "--name=n1", "--dir=d"})
		require.NoError(t, err)
		require.Equal(t, want, (&Node{cfg: c}).options("").Sync, flag)
	}
}

// TestEngineGetsOptions checks that a node opens its engine with the options from its Config.
func TestEngineGetsOptions(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(c *Config) { c.Memory, c.hooks.openStore = 64<<20, nil }}
	c.init(t, 1)
	db := c.nodes["n1"].store.(*engineStore).current.Load()
	require.LessOrEqual(t, db.Metrics().Cache.Capacity, int64(64<<20), "the block cache must fit in the memory budget")
}

// TestZeroConfigHasDefaults checks that a Config literal and kvnode have the same defaults.
func TestZeroConfigHasDefaults(t *testing.T) {
	c := Config{}.withDefaults()
	for _, s := range settings {
		require.Equal(t, s.defaultValue, s.get(&c), s.key)
	}
}

func TestSizeSpellings(t *testing.T) {
	s, _ := lookupSetting("hints.rate")
	for text, want := range map[string]int64{
		"65536": 64 << 10, "+65536": 64 << 10, "65536B": 64 << 10, "064KiB": 64 << 10,
		"3MiB": 3 << 20, "2GiB": 2 << 30, "1024TiB": 1 << 50, "1.5GiB": 3 << 29, "1MB": 1e6,
	} {
		var c Config
		require.NoError(t, s.set(&c, text), text)
		require.Equal(t, want, c.HintRate, text)
	}
}

const referenceIntro = `# Node configuration

<!-- Generated from distrib/node/settings.go. Do not edit.
     To regenerate: go test ./distrib/node -run TestConfigReference -update -->

Every setting can be given as a flag of 'kvnode start', as an environment variable, or in a YAML
file. Flags override the environment, and the environment overrides the file. Name the file with
'--config' or 'CAMBIUM_CONFIG'. A node reads its settings once, when it starts.

A dot in a key means nesting in the file:

'''yaml
name: n1
dir: /var/lib/cambium
join: [10.0.0.2:7800, 10.0.0.3:7800]
hints:
  bytes: 2GiB
'''

[The 'kvnode config' commands](kvnode.md#kvnode-config) write a template of this file, validate the
settings and print them.

A Go program passes the same settings to 'node.Start' in a 'node.Config', or reads them with
'node.LoadConfig'.

## Types

| Type | Syntax |
|---|---|
| bool | 'true' or 'false'. A flag without a value means true; turn one off with '--flag=false'. |
| bytes | A number with an optional unit: '4096', '64MiB', '1.5GiB'. KiB, MiB, GiB and TiB are powers of 1024; KB, MB, GB and TB are powers of 1000. |
| duration | A Go duration: '500ms', '90s', '6h'. |
| host:port | Put an IPv6 address in brackets: '[::1]:7800'. |
| list | Comma-separated values. In a file, a YAML sequence also works. A flag may be repeated. |

## Settings

| Key | Flag and variable | Type | Default | Description |
|---|---|---|---|---|
`

// TestConfigReference fails if docs/reference/config.md does not match the settings table.
func TestConfigReference(t *testing.T) {
	const path = "../../docs/reference/config.md"
	var b strings.Builder
	b.WriteString(strings.ReplaceAll(referenceIntro, "'", "`"))
	for _, s := range settings {
		value := ""
		if s.defaultValue != "" {
			value = "`" + s.defaultValue + "`"
		}
		fmt.Fprintf(&b, "| `%s` | `--%s`<br>`%s` | %s | %s | %s%s. |\n",
			s.key, s.flagName(), s.envName(), s.kind, value, sentenceStart(s.help), s.help[1:])
	}
	if *update {
		require.NoError(t, os.WriteFile(path, []byte(b.String()), 0o644))
	}
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, b.String(), string(got), "%s is stale: run go test ./distrib/node -run TestConfigReference -update", path)
}

// sentenceStart returns the first letter of help, capitalized unless the word is gRPC.
func sentenceStart(help string) string {
	if strings.HasPrefix(help, "gRPC") {
		return "g"
	}
	return strings.ToUpper(help[:1])
}
