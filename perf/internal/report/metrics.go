package report

import (
	"fmt"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// metric is a quantity of a phase that reports can compare. A latency metric sets latency and has
// one value for each kind of operation. Other metrics set value, which returns false if the
// quantity was not measured.
type metric struct {
	name    string
	better  string // "higher" or "lower"
	value   func(p Phase) (v float64, ok bool)
	latency func(l Latency) float64
	format  func(v float64) string
}

// metricValue is one value of a metric. op is set only for latencies of a phase that has several
// kinds of operations.
type metricValue struct {
	op    string
	value float64
}

func (m *metric) values(p Phase) []metricValue {
	if m.latency == nil {
		if v, ok := m.value(p); ok {
			return []metricValue{{value: v}}
		}
		return nil
	}
	var all []metricValue
	for _, l := range p.Latency {
		f := metricValue{op: l.Op, value: m.latency(l)}
		if len(p.Latency) == 1 {
			f.op = ""
		}
		all = append(all, f)
	}
	return all
}

// title returns the label of a value, such as "p99" or "get p99".
func (m *metric) title(op string) string {
	if op == "" {
		return m.name
	}
	return op + " " + m.name
}

func formatDuration(v float64) string { return cli.Seconds(toDuration(v)) }
func formatBytes(v float64) string    { return cli.Bytes(int64(v)) }
func twoDecimals(v float64) string    { return fmt.Sprintf("%.2f", v) }

// metrics lists all metrics in display order. Latencies are in nanoseconds.
var metrics = []metric{
	{"throughput", "higher", func(p Phase) (float64, bool) { return p.Throughput, p.Ops > 0 },
		nil, func(v float64) string { return cli.Count(int64(v)) + "/s" }},
	{"p99", "lower", nil, func(l Latency) float64 { return float64(l.P99) }, formatDuration},
	{"p99.9", "lower", nil, func(l Latency) float64 { return float64(l.P999) }, formatDuration},
	{"max", "lower", nil, func(l Latency) float64 { return float64(l.Max) }, formatDuration},
	{"wa", "lower", func(p Phase) (float64, bool) {
		if p.Settled == nil || p.Settled.UserBytes == 0 || p.Settled.Total == 0 {
			return 0, false
		}
		return p.Settled.Factor, true
	}, nil, twoDecimals},
	{"space", "lower", func(p Phase) (float64, bool) {
		if p.Space.Live == 0 || p.Space.End == 0 {
			return 0, false
		}
		return float64(p.Space.End) / float64(p.Space.Live), true
	}, nil, twoDecimals},
	{"reads", "lower", func(p Phase) (float64, bool) {
		known := p.Process.DeviceReads > 0 || (p.Process.ReadBytes == 0 && p.Process.Counted())
		return float64(p.Process.DeviceReads) / float64(max(1, p.Ops)), known && p.Settled == nil && p.Ops > 0
	}, nil, func(v float64) string { return fmt.Sprintf("%.3f/op", v) }},
	{"read-bytes", "lower", func(p Phase) (float64, bool) {
		return float64(p.Process.ReadBytes) / float64(max(1, p.Ops)), p.Process.Counted() && p.Settled == nil && p.Ops > 0
	}, nil, formatBytes},
	{"rss", "lower", func(p Phase) (float64, bool) {
		return float64(p.Process.PeakRSS), p.Process.PeakRSS > 0
	}, nil, formatBytes},
}

func metricNamed(name string) *metric {
	for i := range metrics {
		if metrics[i].name == name {
			return &metrics[i]
		}
	}
	return nil
}
