package cluster

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

func upkeepReport(keys int64) *report {
	r := &report{Config: ScenarioDefaults(upkeep).Config, Runs: []engineRun{{Engine: loadgen.Cambium, Steps: []stepResult{
		{Name: "restart", Upkeep: &upkeepCost{Nodes: []nodeCost{{Stored: 1000, Read: 50}, {Stored: 100, Read: 20}, {Read: 1}}}},
		{Name: "rebuild", Upkeep: &upkeepCost{Copied: 2e9, Nodes: []nodeCost{{Traffic: 3e9, CPU: time.Minute}, {Written: 2.2e9, Traffic: 1e9}}}},
		{Name: "join", Upkeep: &upkeepCost{Nodes: []nodeCost{{Written: 1}}}},
	}}}}
	r.Config.Keys = keys
	r.computeVerdicts()
	return r
}

func TestUpkeepReport(t *testing.T) {
	r := upkeepReport(1000)
	require.Len(t, r.Verdicts, 3)
	require.Equal(t, []string{"restart: read / stored, worst node is 0.2, want < 0.1", "rebuild: sent / copied is 2, want < 1.5"}, r.missedTargets())
	require.Regexp(t, `CPU s/GB\nrebuild .* 30\.0\n`, r.Runs[0].Steps[1].upkeepSummary())

	var chart struct {
		Texts []string `xml:"text"`
	}
	require.NoError(t, xml.Unmarshal(scenarioChart([]*report{r, upkeepReport(4000)}), &chart))
	require.Subset(t, chart.Texts, []string{"992 KiB of data", "3.88 MiB of data", "restart", "71 B", "rebuild", "3.73 GiB"})
}

func TestEventsLeaveReusedDataIntact(t *testing.T) {
	kept := t.TempDir()
	clone := filepath.Join(t.TempDir(), "clone")
	names := []string{"1.sst", "2.log"}
	for _, name := range names {
		require.NoError(t, os.WriteFile(filepath.Join(kept, name), []byte("data"), 0o600))
	}
	require.NoError(t, cloneData(kept, clone))
	require.NoError(t, flipByte(filepath.Join(clone, "1.sst"), 0))
	require.NoError(t, os.Truncate(filepath.Join(clone, "2.log"), 0))
	for _, name := range names {
		content, err := os.ReadFile(filepath.Join(kept, name))
		require.NoError(t, err)
		require.Equal(t, "data", string(content))
	}
}
