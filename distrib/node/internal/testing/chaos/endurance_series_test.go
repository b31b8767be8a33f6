package chaos

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// seriesID names one line in one panel of the chart.
type seriesID struct{ panel, line string }

type point struct{ minute, value float64 }

const (
	heapPanel    = "Go heap of n1, MiB"
	offHeapPanel = "other memory of n1, MiB"
	vectorPanel  = "version vectors of hot keys, bytes"
	latencyPanel = "p99 of a get and a put, ms"

	samplesPerRun = 480
	maxGrowth     = 0.1 // of a resource, from the middle third of the run to the last
)

var (
	resourcePanels = []string{"RSS, MiB", "goroutines", "descriptors", "disk use, MiB"}
	resourceLines  = []string{"n1", "mean of all nodes"}

	dataFileSeries = seriesID{"descriptors", "data files of n1"}
	restartSeries  = seriesID{"restarts", "all nodes"}
	reapedSeries   = seriesID{"reaped records", "n1"}
)

// sampleUntilDone fills e.series. It ends the run if a node crashes or a workload stalls.
func (e *endurance) sampleUntilDone(ctx context.Context) {
	for start := time.Now(); ctx.Err() == nil; sleep(ctx, max(e.MaxDuration/samplesPerRun, time.Second)) {
		minute := time.Since(start).Minutes()
		add := func(id seriesID, value float64) { e.series[id] = append(e.series[id], point{minute, value}) }
		for _, w := range e.workloads {
			if millis, err := w.sample(time.Now()); err != nil {
				e.fail(err)
			} else if len(millis) > 0 && slices.Contains(protocolNames, w.name) {
				add(seriesID{latencyPanel, w.name}, quantile(millis, 0.99))
			}
		}
		byPanel := map[string][]float64{}
		for _, n := range e.members {
			if err := n.server.Err(); err != nil {
				e.fail(err)
			}
			for i, value := range e.resources(ctx, n) {
				byPanel[resourcePanels[i]] = append(byPanel[resourcePanels[i]], value)
				if n == e.members[0] {
					add(seriesID{resourcePanels[i], resourceLines[0]}, value)
				}
			}
		}
		for panel, values := range byPanel {
			add(seriesID{panel, resourceLines[1]}, mean(values))
		}
		for id, bytes := range e.memoryUse(ctx, e.members[0]) {
			add(id, bytes/(1<<20))
		}
		if sizes := e.vectorSizes(ctx); sizes != nil {
			add(seriesID{vectorPanel, "mean"}, mean(sizes))
			add(seriesID{vectorPanel, "largest"}, slices.Max(sizes))
		}
		add(dataFileSeries, openDataFiles(e.members[0]))
		add(restartSeries, float64(e.restarts.Load()))
		add(reapedSeries, e.reaped())
	}
}

// reaped returns the number of records that n1 has reaped, which no metric reports.
func (e *endurance) reaped() float64 {
	log, err := os.ReadFile(filepath.Join(e.Dir, "n1.log"))
	if err != nil {
		e.fail(err)
	}
	return sumAfter(`msg="reaped dead records" records=`, log)
}

// resources returns the values of resourcePanels, or nil if the node does not answer.
func (e *endurance) resources(ctx context.Context, n *node) []float64 {
	_, metrics, err := httpProtocol{e.https, n.httpAddr}.request(ctx, http.MethodGet, "/metrics", nil)
	if err != nil {
		return nil
	}
	disk := 0.0
	_ = filepath.WalkDir(n.dir, func(path string, _ fs.DirEntry, _ error) error {
		var stat unix.Stat_t
		if unix.Stat(path, &stat) == nil { // the node may have deleted the file
			disk += float64(stat.Blocks) * 512
		}
		return nil
	})
	metric := func(name string) float64 { return sumAfter("\n"+name+" ", metrics) }
	return []float64{metric("process_resident_memory_bytes") / (1 << 20), metric("go_goroutines"), metric("process_open_fds"), disk / (1 << 20)}
}

// memoryUse divides the memory of a node by its use, in bytes, just after a garbage collection. It
// returns nil if the node does not answer.
func (e *endurance) memoryUse(ctx context.Context, n *node) map[seriesID]float64 {
	https := httpProtocol{e.https, n.httpAddr}
	_, _, gcErr := https.request(ctx, http.MethodGet, "/debug/pprof/heap?gc=1", nil)
	_, metrics, metricsErr := https.request(ctx, http.MethodGet, "/metrics", nil)
	smaps, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps", n.server.PID()))
	if errors.Join(gcErr, metricsErr, err) != nil {
		return nil
	}
	metric := func(name string) float64 { return sumAfter("\n"+name+" ", metrics) }
	anonymous := 1024 * sumAfter(`\nAnonymous:\s+`, smaps)
	goHeap := 1024 * sumAfter(goHeapMapping, smaps)
	return map[seriesID]float64{
		{heapPanel, "live"}:                   metric("go_memstats_heap_alloc_bytes"),
		{heapPanel, "resident"}:               goHeap,
		{offHeapPanel, "anonymous"}:           anonymous - goHeap,
		{offHeapPanel, "cache and memtables"}: metric("cambium_engine_cache_bytes") + metric("cambium_engine_memtable_bytes"),
		{offHeapPanel, "mapped files"}:        1024*sumAfter(`\nRss:\s+`, smaps) - anonymous,
	}
}

// goHeapMapping matches an entry of smaps for Go's heap, up to its resident KiB. Go places the heap
// at a random address below 2^46. The program and the C heap are below 2^32, and all other mappings
// are above 2^46.
const goHeapMapping = `(?ms)^(?:[0-9a-f]{9,11}|[0-3][0-9a-f]{11})-.*?^Anonymous:\s+`

// openDataFiles returns the number of tables and blob files that a node has open.
func openDataFiles(n *node) (count float64) {
	links, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", n.server.PID())) // the pattern is valid
	for _, link := range links {
		if path, _ := os.Readlink(link); filepath.Ext(path) == ".sst" || filepath.Ext(path) == ".blob" {
			count++
		}
	}
	return count
}

// sumAfter adds up the numbers that follow the matches of pattern.
func sumAfter(pattern string, text []byte) (sum float64) {
	for _, match := range regexp.MustCompile(pattern+`(\S+)`).FindAllSubmatch(text, -1) {
		n, _ := strconv.ParseFloat(string(match[1]), 64) // checkSeries rejects a series of zeros
		sum += n
	}
	return sum
}

// vectorSizes returns the encoded sizes of the hot keys' version vectors, or nil if a read fails.
func (e *endurance) vectorSizes(ctx context.Context) (sizes []float64) {
	for i := range hotKeys {
		key := []byte(ledgerKey(i))
		item, err := e.kv.Get(ctx, key, client.GetOptions{Level: strictQuorum})
		if err != nil {
			return nil
		}
		clock, err := core.DecodeContext(key, item.Context)
		if err != nil {
			e.fail(fmt.Errorf("decode the context of %s: %w", key, err))
		}
		sizes = append(sizes, float64(len(clock.Append(nil))))
	}
	return sizes
}

// saveProfiles stores the profiles that locate a leak in n1.
func (e *endurance) saveProfiles(round int) (err error) {
	for _, name := range []string{"heap", "goroutine"} {
		_, profile, failure := httpProtocol{e.https, e.members[0].httpAddr}.request(e.t.Context(), http.MethodGet, "/debug/pprof/"+name, nil)
		err = errors.Join(err, failure, os.WriteFile(filepath.Join(e.Dir, fmt.Sprintf("round%d.%s.prof", round, name)), profile, 0o600))
	}
	return err
}

// checkSeries requires that every resource levels off. It ignores the first third of the run, in
// which the caches fill.
func checkSeries(series map[seriesID][]point) (err error) {
	for _, panel := range resourcePanels {
		for _, line := range resourceLines {
			if m := medianOfThirds(series[seriesID{panel, line}]); m[2] == 0 || m[2] > m[1]*(1+maxGrowth) {
				err = errors.Join(err, fmt.Errorf("%s (%s) does not level off: the medians of the thirds are %.0f", panel, line, m))
			}
		}
	}
	return err
}

// medianOfThirds returns zeros for fewer than three points. A median ignores the peaks that faults
// and compactions cause.
func medianOfThirds(points []point) (medians [3]float64) {
	for i := 0; i < 3 && len(points) >= 3; i++ {
		var values []float64
		for _, p := range points[i*len(points)/3 : (i+1)*len(points)/3] {
			values = append(values, p.value)
		}
		medians[i] = quantile(values, 0.5)
	}
	return medians
}

func quantile(values []float64, q float64) float64 {
	return slices.Sorted(slices.Values(values))[int(q*float64(len(values)))]
}

func mean(values []float64) (m float64) {
	for _, v := range values {
		m += v / float64(len(values))
	}
	return m
}

func TestCheckSeries(t *testing.T) {
	type shape func(minute int) int
	flat, leak := func(int) int { return 200 }, func(m int) int { return 200 + m }
	check := func(changed seriesID, s shape) error {
		shapes, series := map[seriesID]shape{}, map[seriesID][]point{}
		for _, panel := range resourcePanels {
			shapes[seriesID{panel, resourceLines[0]}], shapes[seriesID{panel, resourceLines[1]}] = flat, flat
		}
		shapes[changed] = s
		for id, s := range shapes {
			for m := range 120 {
				series[id] = append(series[id], point{float64(m), float64(s(m))})
			}
		}
		return checkSeries(series)
	}
	for i, panel := range resourcePanels {
		id := seriesID{panel, resourceLines[i%2]}
		require.NoError(t, check(id, func(m int) int { return min(m, 40) }), "warm-up")
		require.NoError(t, check(id, func(m int) int { return 200 + m%10*20 }), "sawtooth")
		require.ErrorContains(t, check(id, leak), panel)
		require.ErrorContains(t, check(id, func(m int) int { return leak(m) + m%10*20 }), panel, "leak below a sawtooth")
		require.ErrorContains(t, check(id, func(m int) int { return max(m, 85) }), panel, "late leak")
		require.ErrorContains(t, check(id, func(int) int { return 0 }), panel, "missing metric")
	}
	require.Error(t, checkSeries(nil))
}
