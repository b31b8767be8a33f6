package workload

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

func TestRate(t *testing.T) {
	var r Rate
	require.NoError(t, r.Set("2500.5"))
	require.Equal(t, "2500.5", r.String())
	require.NoError(t, r.Set("max"))
	require.Zero(t, r)
	require.Equal(t, "max", r.String())
	for _, bad := range []string{"0", "-1", "fast", "", "inf", "NaN"} {
		require.Error(t, r.Set(bad), bad)
	}
}

func TestValidateNamesTheFlag(t *testing.T) {
	require.NoError(t, DefaultConfig().Validate())
	for want, change := range map[string]func(*Config){
		"--keys 0: want 1":                   func(c *Config) { c.Keys = 0 },
		"--key-size 4: 1000000":              func(c *Config) { c.KeySize = 4 },
		"--key-size 2000":                    func(c *Config) { c.KeySize = 2000 },
		"--value-size 11MiB":                 func(c *Config) { c.ValueSize = 11 << 20 },
		"--compressible 0.5":                 func(c *Config) { c.Compressible = 0.5 },
		"--compressible NaN":                 func(c *Config) { c.Compressible = math.NaN() },
		"--threads 0":                        func(c *Config) { c.Threads = 0 },
		"--rate -2":                          func(c *Config) { c.Rate = -2 },
		"--duration -1ns":                    func(c *Config) { c.Duration = -1 },
		"--ops -1":                           func(c *Config) { c.Ops = -1 },
		"--memtable 1KiB":                    func(c *Config) { c.Memtable = 1024 },
		"--memory 1MiB: want at least 96MiB": func(c *Config) { c.Memory = 1 << 20 },
		`--sync "always" is not supported: want one of per-write, per-second, none`:     func(c *Config) { c.Sync = "always" },
		`--compaction "fifo" is not supported: want one of leveled, tiered`:             func(c *Config) { c.Compaction = "fifo" },
		`--compression "lz4" is not supported: want one of default, none, snappy, zstd`: func(c *Config) { c.Compression = "lz4" },
	} {
		c := DefaultConfig()
		change(&c)
		err := c.Validate()
		var usage *cli.UsageError
		require.ErrorAs(t, err, &usage, want)
		require.ErrorContains(t, err, want)
	}
}

func TestEngineBudgetLeavesRoom(t *testing.T) {
	require.Zero(t, Config{Memory: 0}.EngineBudget())
	require.EqualValues(t, 32<<20, Config{Memory: 96 << 20}.EngineBudget())
	require.EqualValues(t, 960<<20, Config{Memory: 1 << 30}.EngineBudget()+64<<20)
	require.EqualValues(t, 7<<30, Config{Memory: 8 << 30}.EngineBudget())
	require.EqualValues(t, 512<<20, Config{Engine: Cambium, Memory: 1 << 30, Budget: 512 << 20}.EngineBudget())
}

func TestName(t *testing.T) {
	for _, c := range []struct{ engine, policy, want string }{
		{"cambium", "tiered", "cambium/tiered"},
		{"pebble-same-memory", "leveled", "pebble-same-memory/leveled"},
		{"rocksdb-direct", "leveled", "rocksdb-direct/leveled"},
		{"rocksdb", "tiered", "rocksdb/universal"},
		{"badger", "leveled", "badger/leveled"},
		{"pebble", "tiered", "pebble/tiered"},
	} {
		require.Equal(t, c.want, Config{Engine: c.engine, Compaction: c.policy}.Name())
	}
}
