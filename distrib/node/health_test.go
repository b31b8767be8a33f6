package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/repair"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestStorageProblems(t *testing.T) {
	const gib, day = 1 << 30, 24 * time.Hour
	now := time.Now()
	failed := func(ago time.Duration, err error) *writeFailure {
		return &writeFailure{now.Add(-ago), fmt.Errorf("apply: %w", err)}
	}
	for name, test := range map[string]struct {
		sample storageSample
		health repair.StorageHealth
		speed  server.StoreSpeed
		full   bool
		age    time.Duration // of the sample
		want   health.Kind
	}{
		"healthy":      {sample: storageSample{free: 50 * gib, total: 100 * gib}, health: repair.StorageHealth{LastFullRepair: now.Add(-13 * day)}},
		"unknown size": {},
		"shared disk":  {sample: storageSample{free: 5 * gib, total: 100 * gib}},
		"low": {sample: storageSample{free: 5 * gib, total: 100 * gib, engine: engine.Metrics{Space: engine.SpaceMetrics{Disk: 90 * gib}}},
			want: health.DiskLow},
		"no reserve":    {full: true, want: health.DiskFull},
		"quota":         {sample: storageSample{free: gib, total: gib, failure: failed(0, engine.ErrNoSpace)}, want: health.DiskFull},
		"space is back": {sample: storageSample{free: gib, total: gib, failure: failed(time.Minute, engine.ErrNoSpace)}},
		"I/O error":     {sample: storageSample{failure: failed(0, syscall.EIO)}, want: health.StoreFailing},
		"stalled":       {sample: storageSample{failure: failed(0, engine.ErrStalled)}, want: health.WriteStall},
		"hung disk":     {age: time.Minute, want: health.StoreFailing},
		"slow":          {speed: server.StoreSpeed{WriteDelay: time.Second, Slow: true}, want: health.StoreSlow},
		"all slow":      {speed: server.StoreSpeed{WriteDelay: 4 * time.Second}, want: health.StoreSlow},
		"hung write":    {speed: server.StoreSpeed{WriteDelay: 4 * time.Second, Slow: true, Hung: true}, want: health.StoreFailing},
		"all hung":      {speed: server.StoreSpeed{WriteDelay: time.Minute}, want: health.StoreFailing},
		"corrupt":       {health: repair.StorageHealth{Damaged: true, Corruptions: 1}, want: health.Corruption},
		"healed":        {health: repair.StorageHealth{Corruptions: 1}, want: health.CorruptionHealed},
		"no repair":     {health: repair.StorageHealth{LastFullRepair: now.Add(-15 * day)}, want: health.RepairOverdue},
	} {
		test.sample.at = now
		var got health.Kind
		for _, p := range test.sample.problems(test.health, test.speed, test.full, 7*day, now.Add(test.age)) {
			got += p.Kind
		}
		require.Equal(t, test.want, got, name)
	}
}

// fillableStore reports a full disk while full is set.
type fillableStore struct {
	store
	full *atomic.Bool
}

func (s fillableStore) Stats() (engine.Metrics, *writeFailure) {
	if s.full.Load() {
		return engine.Metrics{}, &writeFailure{time.Now(), engine.ErrNoSpace}
	}
	return s.store.Stats()
}

// httpGet requests a path from a node without TLS.
func httpGet(t require.TestingT, n *Node, path string) (code int, body string) {
	r, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Get("http://" + n.HTTPAddr() + path)
	require.NoError(t, err)
	b, err := io.ReadAll(r.Body)
	require.NoError(t, errors.Join(err, r.Body.Close()))
	return r.StatusCode, string(b)
}

// TestProblemsReachEveryNode checks that n1 reports its missing join list, a full disk on n2, and
// then the quorums that are lost when the other nodes stop.
func TestProblemsReachEveryNode(t *testing.T) {
	t.Parallel()
	var full atomic.Bool
	c := &testCluster{}
	c.adjust = func(o *Config) {
		o.HTTP = c.host + ":0"
		if o.Name == "n2" {
			o.hooks.openStore = func(dir string) (store, error) {
				s, err := c.disks.open(dir)
				return fillableStore{s, &full}, err
			}
		}
	}
	c.init(t, 3)
	n1, n2 := c.nodes["n1"], c.nodes["n2"]
	reports := func(want ...string) {
		t.Helper()
		c.eventually(fmt.Sprint("n1 reports ", want), func() bool {
			r, err := clusterServer{Node: n1}.Status(t.Context(), &api.StatusRequest{})
			var got []string
			for _, p := range r.GetProblems() {
				if p.Severity != "notice" && p.Kind != string(health.DiskLow) {
					got = append(got, strings.TrimSpace(p.Kind+" "+p.Node))
				}
			}
			return err == nil && slices.Equal(want, got)
		})
	}
	responds := func(n *Node, path string, wantCode int, wantText string) {
		t.Helper()
		require.EventuallyWithT(t, func(collect *assert.CollectT) { // n may lag behind n1
			code, body := httpGet(collect, n, path)
			require.Equal(collect, wantCode, code, body)
			require.Contains(collect, body, wantText)
		}, time.Minute, 20*time.Millisecond)
	}
	c.eventually("all nodes vote in etcd", func() bool { return len(n1.view().Topology.MetadataEndpoints) == 3 })
	reports("join_missing n1")
	c.stop("n1")
	n1 = c.start("n1") // now with a join list
	reports()

	full.Store(true)
	reports("disk_full n2")
	responds(n2, "/readyz?scope=node", 503, "critical disk_full: the disk is full")
	responds(n2, "/metrics", 200, `cambium_problems{kind="disk_full",severity="critical"} 1`)
	responds(n1, "/readyz", 200, "")
	full.Store(false)
	reports()
	responds(n2, "/readyz", 200, "")

	before := n1.server.Repairer.StorageHealth().LastFullRepair
	require.NoError(t, n1.server.Repairer.Repair(t.Context(), &api.RepairRequest{All: true}, func(*api.RepairProgress) error { return nil }))
	require.True(t, n1.healthMetrics().LastRepair.After(before))

	responds(n1, "/readyz?scope=replica", 200, "")
	c.stop("n2")
	c.stop("n3")
	reports("node_down n2", "node_down n3", "quorum_lost", "metadata_unavailable n1")
	require.ErrorContains(t, n1.Ready(), "n2 is down, n3 is down")
	responds(n1, "/readyz", 503, "warning metadata_unavailable")
	responds(n1, "/readyz?scope=node", 200, "")
	responds(n1, "/readyz?scope=replica", 200, "")
	responds(n1, "/metrics", 200, "\ncambium_metadata_reachable 0\n")
}

// freshProblems returns the warnings and critical problems in one fresh status of the named node.
func (c *testCluster) freshProblems(name string) (list []string) {
	r, err := clusterServer{Node: c.nodes[name]}.Status(c.t.Context(), &api.StatusRequest{Fresh: true})
	require.NoError(c.t, err)
	for _, p := range r.Problems {
		if p.Severity != "notice" && p.Kind != string(health.DiskLow) && p.Kind != string(health.JoinMissing) {
			list = append(list, strings.TrimSpace(p.Kind+" "+p.Node))
		}
	}
	return list
}

// TestFreshStatusSeesFaultsAtOnce checks the first status after each fault, before gossip has it.
func TestFreshStatusSeesFaultsAtOnce(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) { o.allowFaults = true }}
	c.init(t, 3)
	healthy := func() bool { return len(c.freshProblems("n1")) == 0 }
	c.eventually("the cluster is healthy", healthy)
	c.nodes["n2"].faults.Set([]string{"n3"}, nil, 0)
	require.Contains(t, c.freshProblems("n1"), "link_down n2")
	c.nodes["n2"].faults.Set(nil, nil, 0)
	c.eventually("the link is back", healthy)
	c.crash("n3")
	require.Contains(t, c.freshProblems("n1"), "node_down n3")
}

// TestCaughtUpAfterLostHints restarts a node that has missed more writes than its hints can hold.
// It must have them all as soon as it counts as caught up, or the cluster as healthy.
func TestCaughtUpAfterLostHints(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) { o.HintBytes = 1 << 20 }}
	c.init(t, 3)
	c.awaitRegisters()
	value := strings.Repeat("v", 50_000)
	const keys = 100
	for check, passes := range map[string]func() bool{
		"readiness": func() bool { return c.nodes["n3"].catchUp.err() == nil },
		"doctor":    func() bool { return len(c.freshProblems("n2")) == 0 },
	} {
		c.stop("n3")
		for i := range keys {
			c.put("n1", fmt.Sprint(check, i), value, nil)
		}
		c.start("n3")
		c.eventually(check+" passes", passes)
		for i := range keys {
			require.True(t, c.holds("n3", fmt.Sprint(check, i), value), "%s: key %d", check, i)
		}
	}
}

// A single probe must get the result of a check, although checks run only on demand.
func TestFirstProbeWaitsForCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &catchUp{wake: make(chan struct{}, 1), checked: make(chan struct{})}
		go func() {
			<-c.wake
			time.Sleep(probeWait / 2)
			c.result.Store(new(error))
			sched.Notify(c.checked)
		}()
		require.NoError(t, c.err())
	})
}

// hangingStore blocks all writes while gate is locked.
type hangingStore struct {
	store
	gate  *sync.RWMutex
	timer *writeTimer
}

func (s hangingStore) WriteDelay() time.Duration { return s.timer.delay() }

func (s hangingStore) Apply(ops []core.Op, when core.Sync) error {
	return s.timer.measure(func() error {
		s.gate.RLock()
		defer s.gate.RUnlock()
		return s.store.Apply(ops, when)
	})
}

// TestHungStore checks that the cluster names a node whose writes hang, and works without it.
func TestHungStore(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	var gate sync.RWMutex
	c := &testCluster{}
	c.adjust = func(o *Config) {
		if o.Name == "n3" {
			o.hooks.openStore = func(dir string) (store, error) {
				s, err := c.disks.open(dir)
				return hangingStore{s, &gate, &writeTimer{}}, err
			}
		}
	}
	c.init(t, 3)
	c.awaitRegisters()
	gate.Lock()
	resume := sync.OnceFunc(gate.Unlock)
	defer resume()
	c.put("n1", "first", "v", nil)
	id := c.nodes["n3"].server.Self().ID
	c.eventually("n1 and n2 avoid n3", func() bool {
		return c.nodes["n1"].server.Gossip.Liveness(id) != core.Up && c.nodes["n2"].server.Gossip.Liveness(id) != core.Up &&
			slices.Contains(c.freshProblems("n1"), "store_failing n3")
	})
	ctx, cancel := context.WithTimeout(t.Context(), longTimeout)
	defer cancel()
	for i := range 30 {
		_, err := c.nodes["n1"].server.Linear.Operate(ctx, fmt.Append(nil, "k", i), swap(byte(i+1), "", "v"))
		require.NoError(t, err)
	}
	_, err := c.operate("n3", "other", swap(100, "", "v"))
	require.ErrorContains(t, err, "use another node")
	_, err = c.kv("n3").Put(t.Context(), &api.PutRequest{Key: []byte("other")})
	require.ErrorContains(t, err, "use another node")
	resume()
	c.eventually("the cluster is healthy", func() bool { return len(c.freshProblems("n1")) == 0 })
	require.Equal(t, []string{"v"}, c.linear("n3", "k0", register.Operation{Kind: register.Get}))
}

func TestFreshStorage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &Node{sampleWake: make(chan struct{}, 1)}
		n.storage.Store(&storageSample{})
		inFlight := &storageSample{began: time.Now().Add(-time.Millisecond)}
		fresh := &storageSample{began: time.Now()}
		go func() {
			<-n.sampleWake
			n.storage.Store(inFlight)
			time.Sleep(10 * time.Millisecond)
			n.storage.Store(fresh)
		}()
		require.Same(t, fresh, n.freshStorage(), "an earlier sample may lack finished writes")
		require.Same(t, fresh, n.freshStorage(), "a hung sampler must not block a scrape")
	})
}
