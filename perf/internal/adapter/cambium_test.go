package adapter

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/perf/internal/workload"
)

func TestCambiumOptionsCoverAllFlagValues(t *testing.T) {
	for _, sync := range workload.SyncNames {
		for _, compaction := range workload.CompactionNames {
			for _, compression := range workload.CompressionNames {
				c := workload.DefaultConfig()
				c.Sync, c.Compaction, c.Compression = sync, compaction, compression
				o, err := cambiumOptions(c)
				require.NoError(t, err)
				require.Equal(t, sync, o.Sync.String())
				require.Equal(t, compaction, o.Compaction.String())
				require.Equal(t, compression, o.Compression.String())
			}
		}
	}
	c := workload.DefaultConfig()
	c.Sync = "sometimes"
	_, err := cambiumOptions(c)
	require.ErrorContains(t, err, "sometimes")
}

func TestCambiumOptions(t *testing.T) {
	c := workload.DefaultConfig()
	c.CompactionRate, c.MaxStall, c.ValueThreshold = 3<<20, 7*time.Second, 5000
	o, err := cambiumOptions(c)
	require.NoError(t, err)
	require.Equal(t, int64(3<<20), o.CompactionRate)
	require.Equal(t, 7*time.Second, o.MaxStall)
	require.Equal(t, int64(5000), o.MinBlobSize)
}

func TestFindListsEngines(t *testing.T) {
	_, err := Engines{"cambium": nil, "fake": nil}.Find("pebble")
	require.EqualError(t, err, `--engine "pebble" is not built into this program: want one of cambium, fake`)
}
