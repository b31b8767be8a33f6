package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/proc"
	"github.com/cambiumdb/cambium/perf/internal/host"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// costs holds counts of work, summed over all servers. It lacks the counts that are unknown.
type costs map[string]float64

// The keys of costs.
const (
	diskReads      = "disk_reads"
	fsyncs         = "fsyncs"
	peerMessages   = "peer_messages"
	flushes        = "flushes"
	grpcBytes      = "grpc_bytes"
	compactedBytes = "compacted_bytes"
	corruptions    = "corruptions"
	heapBytes      = "heap_bytes"  // allocated, including those freed since
	tableBytes     = "table_bytes" // without obsolete tables
)

// costOfMetric maps the metrics of a node to the keys of costs. A name without labels stands for
// the sum of its series.
var costOfMetric = map[string]string{
	"cambium_engine_wal_syncs_total": fsyncs,
	"cambium_peer_requests_total":    peerMessages,
	"cambium_engine_flushes_total":   flushes,
	"cambium_grpc_bytes_total":       grpcBytes,
	"cambium_corruptions_total":      corruptions,
	"cambium_engine_level_bytes":     tableBytes,
	"go_memstats_alloc_bytes_total":  heapBytes,

	`cambium_engine_written_bytes_total{cause="compaction"}`: compactedBytes,
}

// costsSoFar returns the current counts, or nil if a node does not respond. The disk reads are
// those of the whole device, so that they mean the same for every system.
func (s *servers) costsSoFar(ctx context.Context) costs {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	c := costs{}
	for _, sv := range s.list {
		if c.addServer(ctx, sv) != nil {
			return nil
		}
	}
	if reads := host.ReadDevice(s.dir).Requests; reads > 0 && len(s.list) > 0 {
		c[diskReads] = float64(reads)
	}
	return c
}

// addServer adds the counts of a server's current process, if it has metrics.
func (c costs) addServer(ctx context.Context, sv *server) error {
	addr := proc.Field(sv.ReadyLine(), "http")
	if addr == "" {
		return nil
	}
	metrics, err := fetch(ctx, "http://"+addr+"/metrics")
	c.addMetrics(string(metrics))
	return err
}

// addMetrics adds the counts of one node, given in the text format of Prometheus.
func (c costs) addMetrics(text string) {
	for line := range strings.SplitSeq(text, "\n") {
		metric, value, _ := strings.Cut(line, " ")
		name, _, _ := strings.Cut(metric, "{")
		key := cmp.Or(costOfMetric[metric], costOfMetric[name])
		if n, err := strconv.ParseFloat(value, 64); err == nil && key != "" {
			c[key] += n
		}
	}
}

// since returns the increase of the counts that both c and before have.
func (c costs) since(before costs) costs {
	increase := costs{}
	for name, n := range c {
		if earlier, ok := before[name]; ok {
			increase[name] = n - earlier
		}
	}
	return increase
}

// printCosts prints the costs per successful operation, if any are known.
func (r *report) printCosts(t *perfreport.Text) {
	g := cli.NewGrid(0, 1)
	g.Row("step", "engine", "disk reads/op", "fsyncs/op", "peer messages/op", "heap bytes/op")
	known := false
	r.forEachRow(func(step, engine string, list []stepResult) {
		cell := func(name, format string) string {
			var values []float64
			for _, m := range list {
				if n, ok := m.Costs[name]; ok {
					values = append(values, n/float64(max(1, m.OK)))
				}
			}
			if values == nil {
				return "-"
			}
			known = true
			slices.Sort(values)
			return fmt.Sprintf(format, middle(values))
		}
		g.Row(step, engine, cell(diskReads, "%.2f"), cell(fsyncs, "%.2f"), cell(peerMessages, "%.2f"), cell(heapBytes, "%.0f"))
	})
	if known {
		t.Table("Costs", "medians of the rounds; totals of all servers, including their background work", g)
	}
}
