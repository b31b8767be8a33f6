package console

import (
	"context"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/httpapi"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/history"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
)

const (
	// chartPoints is the number of steps in a window.
	chartPoints = 150
	// sampleDelay is the age at which all running nodes have taken a sample.
	sampleDelay = 1200 * time.Millisecond
	// chartTimePerNode makes the charts of a large cluster refresh less often.
	chartTimePerNode = 150 * time.Millisecond
)

// windows holds the periods that a chart can show. Their names are also the topics of queries.
var windows = map[string]time.Duration{"5m": chartPoints * history.Interval, "1h": history.Retention}

// samples is one node's history of a window.
type samples struct {
	Steps  []history.Sample `json:"steps"`
	Latest history.Sample   `json:"latest"`
}

func (c *Console) ownSamples(window time.Duration) samples {
	h, now := c.node.History(), c.node.Now()
	s := samples{Steps: h.Samples(now.Add(-window).UnixMilli(), window/chartPoints)}
	if recent := h.Samples(now.Add(-5*history.Interval).UnixMilli(), history.Interval); len(recent) > 0 {
		s.Latest = recent[len(recent)-1]
	}
	return s
}

// point holds the rates per second and the latencies in seconds of some nodes during one step.
type point struct {
	Millis int64   `json:"ms"`
	Reads  float64 `json:"reads"`
	Writes float64 `json:"writes"`
	Errors float64 `json:"errors"`
	Median float64 `json:"median,omitempty"`
	P99    float64 `json:"p99,omitempty"`

	// The remaining fields are set only for a single node.
	CPU      float64   `json:"cpu"` // in cores
	Fsync    float64   `json:"fsync,omitempty"`
	Memory   int64     `json:"memory,omitempty"` // 0 if the platform reports no CPU, memory or disk
	DiskFree int64     `json:"diskFree"`
	Written  []float64 `json:"written,omitempty"` // by WriteCauses
}

// pointOf combines the samples that several nodes have taken at the same time.
func pointOf(list ...history.Sample) point {
	p := point{Millis: list[0].Millis}
	var requests uint64
	var buckets []uint64
	for _, s := range list {
		p.Reads, p.Writes, p.Errors = p.Reads+rate(s, s.Reads), p.Writes+rate(s, s.Writes), p.Errors+rate(s, s.Errors)
		requests, buckets = requests+s.Reads+s.Writes, history.Sum(buckets, s.Buckets)
	}
	if requests > 0 {
		p.Median, p.P99 = observe.LatencyAt(buckets, 0.5*float64(requests)), observe.LatencyAt(buckets, 0.99*float64(requests))
	}
	if len(list) == 1 {
		s := list[0]
		p.CPU, p.Fsync, p.Memory, p.DiskFree = rate(s, s.CPU.Seconds()), s.Fsync.Seconds(), s.Memory, s.DiskFree
		for _, bytes := range s.Written {
			p.Written = append(p.Written, rate(s, bytes))
		}
	}
	return p
}

func rate[T uint64 | float64](s history.Sample, amount T) float64 {
	return float64(amount) / max(s.Elapsed, time.Millisecond).Seconds()
}

// chartReport is the history of one node or of the cluster. Times are in Unix milliseconds.
type chartReport struct {
	From     int64            `json:"from"`
	To       int64            `json:"to"`
	Step     int64            `json:"step"`
	Points   []point          `json:"points"` // a step in which no node ran has none
	Latest   map[string]point `json:"latest"` // by the name of the node
	Answered int              `json:"answered"`
	Nodes    int              `json:"nodes"`
}

// chartOf combines the answers to a survey that began at now.
func chartOf(s survey[samples], now time.Time, window time.Duration) *chartReport {
	report := &chartReport{
		From: now.Add(-window).UnixMilli(), To: now.Add(-sampleDelay).UnixMilli(), Step: (window / chartPoints).Milliseconds(),
		Points: []point{}, Latest: map[string]point{}, Nodes: s.Nodes,
	}
	byTime := map[int64][]history.Sample{}
	for _, a := range s.Answers {
		if a.Error == "" {
			report.Answered++
		}
		if a.Report.Latest.Elapsed > 0 {
			report.Latest[a.Node] = pointOf(a.Report.Latest)
		}
		for _, step := range a.Report.Steps {
			byTime[step.Millis] = append(byTime[step.Millis], step)
		}
	}
	for _, at := range slices.Sorted(maps.Keys(byTime)) {
		if at >= report.From+queryTimeout.Milliseconds() && at <= report.To { // a node that answers later has a later window
			report.Points = append(report.Points, pointOf(byTime[at]...))
		}
	}
	return report
}

// getHistory returns the chart of the cluster, or of the node in the query parameter "node".
func (c *Console) getHistory(r *http.Request) (any, error) {
	name, now := r.URL.Query().Get("window"), c.node.Now()
	window, known := windows[name]
	if !known {
		return nil, httpapi.Invalid("invalid window %.20q: want 5m or 1h", name)
	}
	if !r.URL.Query().Has("node") {
		lifetime := max(cacheLifetime, time.Duration(min(len(c.node.Topology().Members), maxSurveyed))*chartTimePerNode)
		return c.charts[name].getWithin(lifetime, func(ctx context.Context) (*chartReport, error) {
			return chartOf(surveyOf[samples](ctx, c, name), now, window), nil
		})
	}
	m, err := c.selectedNode(r)
	if err != nil {
		return nil, err
	}
	return chartOf(survey[samples]{[]answer[samples]{ask[samples](r.Context(), c, m, name, nil)}, 1}, now, window), nil
}
