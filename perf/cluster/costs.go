package cluster

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/internal/proc"
	"github.com/cambiumdb/cambium/perf/internal/host"
)

// costs holds counts of work, summed over all servers. It lacks the counts that are unknown.
type costs map[string]float64

// The keys of costs.
const (
	diskReads    = "disk_reads"
	fsyncs       = "fsyncs"
	peerMessages = "peer_messages"
	flushes      = "flushes"
)

// costOfMetric maps the metrics of a node to the keys of costs.
var costOfMetric = map[string]string{
	"cambium_engine_wal_syncs_total": fsyncs,
	"cambium_peer_requests_total":    peerMessages,
	"cambium_engine_flushes_total":   flushes,
}

// costsSoFar returns the current counts, or nil if a node does not respond. The disk reads are
// those of the whole device, so that they mean the same for every system.
func (s *servers) costsSoFar(ctx context.Context) costs {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	c := costs{}
	for _, sv := range s.list {
		if addr := proc.Field(sv.ReadyLine(), "http"); addr != "" {
			metrics, err := fetch(ctx, "http://"+addr+"/metrics")
			if err != nil {
				return nil
			}
			c.addMetrics(string(metrics))
		}
	}
	if reads := host.ReadDevice(s.dir).Requests; reads > 0 && len(s.list) > 0 {
		c[diskReads] = float64(reads)
	}
	return c
}

// addMetrics adds the counts of one node, given in the text format of Prometheus.
func (c costs) addMetrics(text string) {
	for line := range strings.SplitSeq(text, "\n") {
		metric, value, _ := strings.Cut(line, " ")
		if n, err := strconv.ParseFloat(value, 64); err == nil && costOfMetric[metric] != "" {
			c[costOfMetric[metric]] += n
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
func (r *report) printCosts(w io.Writer) {
	g := cli.NewGrid(0, 1)
	g.Row("step", "engine", "disk reads/op", "fsyncs/op", "peer messages/op")
	known := false
	r.forEachRow(func(step, engine string, list []stepResult) {
		cell := func(name string) string {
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
			return fmt.Sprintf("%.2f", middle(values))
		}
		g.Row(step, engine, cell(diskReads), cell(fsyncs), cell(peerMessages))
	})
	if known {
		fmt.Fprintf(w, "\nCosts  medians for all servers: reads of the whole device, fsyncs of WALs, and peer requests without their replies\n\n")
		g.Print(w)
	}
}
