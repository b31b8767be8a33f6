package history

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
)

func now() int64 { return time.Now().UnixMilli() }

func start(t *testing.T, path string, stoppedCleanly bool) *Recorder {
	r := NewRecorder("n1", path)
	require.NoError(t, r.Start(now(), stoppedCleanly, "1.0"))
	return r
}

// run feeds r like a node that serves 10 reads per second.
func run(t *testing.T, r *Recorder, d time.Duration, problems ...health.Problem) {
	for range d / time.Second {
		time.Sleep(time.Second)
		r.Observe(now(), problems)
		r.Measure(now(), func() Counters {
			return Counters{Requests: observe.Totals{Reads: uint64(now() / 100)}, Memory: 1 << 30, DiskFree: 1 << 40}
		})
		require.NoError(t, r.Save())
	}
}

// summarize returns each event with its times in seconds since origin.
func summarize(events []Event, origin int64) (list []string) {
	for _, e := range events {
		list = append(list, fmt.Sprintf("%s %s %d-%d %v", e.Node, e.Kind, (e.From-origin)/1000, max(0, e.To-origin)/1000, e.SeenBy))
	}
	return list
}

func TestRestartsAndPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path, origin := filepath.Join(t.TempDir(), "history"), now()
		r := start(t, path, false)
		run(t, r, 10*time.Second, health.New(health.DiskLow, "low").On("n1"), health.New(health.PartitionOversized, "a key").On("n1"))
		before := r.Samples(0, Interval)
		require.NoError(t, r.file.append([]byte("\x00\x00\n{\"sample\":{\"ms\":1")))
		time.Sleep(20 * time.Second)

		r = start(t, path, false)
		require.Equal(t, before, r.Samples(0, Interval))
		run(t, r, 10*time.Second)
		time.Sleep(10 * time.Second)
		run(t, r, 10*time.Second)
		time.Sleep(2 * time.Hour)
		require.Equal(t, []string{"n1 started 0-0 []", "n1 disk_low 1-10 []", "n1 crashed 10-30 []", "n1 paused 40-51 []", "n1 stopped 60-7260 []"},
			summarize(start(t, path, true).Events(), origin))
	})
}

func TestHistoryIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "history")
		run(t, start(t, path, false), Interval)
		r := start(t, path, false)
		var zone []health.Problem
		for i := range 300 {
			zone = append(zone, health.New(health.NodeDown, "down").On(fmt.Sprint("m", i)))
		}
		for range 120 {
			run(t, r, time.Second, zone...)
			run(t, r, time.Minute)
		}
		require.Len(t, r.Events(), MaxEvents)
		require.Equal(t, Crashed, r.Events()[1].Kind, "a flapping zone must not displace the crash")
		require.Len(t, r.Samples(0, Interval), int(Retention/Interval)+1)
		require.EqualValues(t, 600, r.Samples(0, time.Minute)[1].Reads)
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.Less(t, info.Size(), int64(1<<20))
	})
}

func TestSaveRecoversFromFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "missing", "history")
		r := start(t, path, false)
		require.Error(t, r.Save())
		require.NoError(t, os.Mkdir(filepath.Dir(path), 0o700))
		run(t, r, retryWait)
		require.Equal(t, r.Samples(0, Interval), start(t, path, true).Samples(0, Interval))
	})
}

func TestFsyncLatency(t *testing.T) {
	for want, after := range map[time.Duration]Counters{
		5:  {Syncs: 2, SyncTime: 10, ProbeTime: 7},
		7:  {ProbeTime: 7},
		90: {ProbeTime: 7, ProbeWait: 90},
	} {
		require.Equal(t, want, sampleOf(0, Interval, Counters{}, after).Fsync)
	}
}

func TestTimelineFindsCause(t *testing.T) {
	event := func(kind health.Kind, from, to int64) Event {
		return Event{Node: "n1", Kind: kind, From: 1000 * from, To: 1000 * to}
	}
	started := event(Started, 1, 1)
	trimmed := []Event{started}
	for i := range int64(MaxEvents - 1) {
		trimmed = append(trimmed, event(Crashed, 300, 300+i))
	}
	for name, c := range map[string]struct {
		own  []Event
		want []string
	}{
		"no answer":        {nil, []string{"n1 node_down 100-201 [n2 n3]"}},
		"crash":            {[]Event{started, event(Crashed, 97, 198)}, []string{"n1 crashed 97-198 [n2 n3]"}},
		"stop":             {[]Event{started, event(Stopped, 101, 202)}, []string{"n1 stopped 101-202 [n2 n3]"}},
		"partition":        {[]Event{started, event(Crashed, 10, 20)}, []string{"n1 crashed 10-20 []", "n1 partitioned 100-201 [n2 n3]"}},
		"new disk":         {[]Event{event(Started, 199, 199)}, []string{"n1 node_down 100-201 [n2 n3]", "n1 started 199-199 []"}},
		"forgotten causes": {trimmed, []string{"n1 node_down 100-201 [n2 n3]", "n1 crashed 300-498 []"}},
		"restart during a partition": {[]Event{started, event(Stopped, 140, 150)},
			[]string{"n1 partitioned 100-140 [n2 n3]", "n1 stopped 140-150 [n2 n3]", "n1 partitioned 150-201 [n2 n3]"}},
	} {
		got := Timeline(map[string][]Event{"n1": c.own, "n2": {event(health.NodeDown, 100, 200)}, "n3": {event(health.NodeDown, 101, 201)}}, "", 500_000)
		if got[0].Kind == Started {
			got = got[1:]
		}
		require.Equal(t, c.want, summarize(got, 0), name)
	}
}
