package engine_test

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var (
	faultCount = flag.Int("faults", 0, "number of faults that TestFaultCampaign injects; the default depends on the test tier")
	firstFault = flag.Int("first-fault", 0, "number of TestFaultCampaign's first trial, to repeat a failed one")
	faultSites = flag.String("fault-sites", "", "`regexp` that limits TestFaultCampaign to the fault sites with matching names")
)

// TestFaultCampaign injects faults into the file operations of a workload that uses the whole API.
//
//  1. The workload is divided into stages (campaign_stages_test.go). Each starts from a prepared
//     directory, so that a trial costs only a few milliseconds.
//  2. A run without faults lists the file operations of each stage. It also cuts the power around
//     every sync, and checks each resulting directory.
//  3. Each trial (campaign_trial_test.go) runs one stage with one fault, and checks every result
//     against a model. It then checks the directory after a crash and after Close.
//
// Similar trials form a group, and the short form tries each group once. A long run reaches every
// operation, and repeats it with other random choices.
func TestFaultCampaign(t *testing.T) {
	c := &campaign{outcomes: map[string]map[string]int{}}
	c.plan(t)
	switch {
	case t.Failed():
	case *faultCount > 0:
		c.run(t, *faultCount)
	case testing.Short():
		c.run(t, c.groups)
	default:
		c.run(t, 2*c.groups)
		t.Run("families", func(t *testing.T) { // an error at every operation of that stage
			sites := slices.DeleteFunc(slices.Clone(c.sites), func(s faultSite) bool { return s.stage.name != "families" || s.kind != faultKinds[0] })
			for i, s := range sites {
				runTrial(t, s, i)
			}
		})
		t.Run("acceptance", func(t *testing.T) {
			testenv.Acceptance(t)
			c.run(t, testenv.Size(0, 0, 5_000, 100_000))
		})
	}
}

// faultKind is a way for a file operation to go wrong.
type faultKind struct {
	name    string
	ops     vfs.Op // the operations that it applies to; 0 for damage at rest
	err     error  // the error that the operation returns; nil for a flipped bit
	short   bool   // half of the bytes are transferred
	lasting bool   // later operations in ops fail too
	burst   bool   // a lasting fault ends by itself after a few failures
}

const (
	opTransfer = vfs.OpRead | vfs.OpWrite
	opAllocate = vfs.OpCreate | vfs.OpWrite | vfs.OpSync | vfs.OpPreallocate | vfs.OpLink | vfs.OpMkdir
)

var faultKinds = []*faultKind{
	{name: "error", ops: vfs.OpAny, err: vfs.ErrInjected},
	{name: "burst of errors", ops: vfs.OpChange, err: vfs.ErrInjected, lasting: true, burst: true},
	{name: "failed disk", ops: opTransfer | vfs.OpSync | vfs.OpSyncDir, err: vfs.ErrInjected, lasting: true},
	{name: "short transfer", ops: opTransfer, err: vfs.ErrInjected, short: true},
	{name: "early end of file", ops: vfs.OpRead, err: io.EOF, short: true},
	{name: "no space", ops: opAllocate, err: vfs.ErrNoSpace},
	{name: "full disk", ops: opAllocate, err: vfs.ErrNoSpace, lasting: true},
	{name: "flip in a read", ops: vfs.OpRead},
	{name: "flip in a write", ops: vfs.OpWrite},
	{name: "flip at rest"},
}

// damages reports whether the fault changes the contents of a file for good.
func (k *faultKind) damages() bool { return k.err == nil && k.ops != vfs.OpRead }

// faultSite is one place to inject a fault: call number skip of op on files of one type. For damage
// at rest, it is the file called name.
type faultSite struct {
	stage *stage
	kind  *faultKind
	op    vfs.Op
	file  string // see fileType
	skip  int
	name  string
}

func (s faultSite) String() string {
	if s.op == 0 {
		return fmt.Sprintf("%v: %s in %s", s.stage, s.kind.name, s.name)
	}
	return fmt.Sprintf("%v: %s at %v %d of %s", s.stage, s.kind.name, s.op, s.skip, s.file)
}

// group returns the name of the site's group. Groups are finest for transfers and syncs of the
// files that hold data, where a mishandled fault is most likely to lose some.
func (s faultSite) group() string {
	holdsData := slices.Contains([]string{"log", "manifest", "table", "blob", "other.sst", "other.copy"}, s.file)
	switch {
	case s.kind.lasting:
		return fmt.Sprint(s.kind.name, s.stage.name, s.op == vfs.OpRead, s.op == vfs.OpSync)
	case s.op == vfs.OpSyncDir || (holdsData && s.op&^(opTransfer|vfs.OpSync) == 0 && s.kind.err != vfs.ErrNoSpace):
		return fmt.Sprint(s.kind.name, s.stage.name, s.op, s.file)
	}
	return fmt.Sprint(s.kind.name, s.op, s.file)
}

// fileType returns the type of a database file, and the extension of any other file.
func fileType(name string) string {
	if t, _, ok := filename.Parse(path.Base(name)); ok {
		return t.String()
	}
	return "other" + path.Ext(name)
}

// flipBit flips a random bit of p, unless p is empty. It prefers the part before any trailing
// zeros, since much of a WAL page is padding.
func flipBit(rng *rand.Rand, p []byte) {
	if used := bytes.TrimRight(p, "\x00"); len(used) > 0 && rng.IntN(8) > 0 {
		p = used
	}
	if len(p) > 0 {
		p[rng.IntN(len(p))] ^= 1 << rng.IntN(8)
	}
}

// campaign holds the fault sites and counts the outcomes of the trials.
type campaign struct {
	sites  []faultSite // in the order of the trials
	groups int         // number of groups; that many sites at the start cover them all

	mu       sync.Mutex
	outcomes map[string]map[string]int // by kind of fault and outcome
}

// plan runs each stage without a fault, and derives the fault sites from its file operations.
func (c *campaign) plan(t *testing.T) {
	groups, cuts := map[string][]faultSite{}, 0
	selected := regexp.MustCompile(*faultSites)
	add := func(s faultSite) {
		if *faultSites == "" || selected.MatchString(s.String()) {
			groups[s.group()] = append(groups[s.group()], s)
		}
	}
	for _, st := range campaignStages(t) {
		calls, n := rehearse(t, st)
		cuts += n
		for _, kind := range faultKinds {
			for _, call := range calls {
				call.kind = kind
				if kind.ops&call.op != 0 {
					add(call)
				}
			}
			if kind.ops == 0 && st.start.files != nil {
				for _, name := range filesLike(t, st.start.files, "db", "*") {
					add(faultSite{stage: st, kind: kind, file: fileType(name), name: name})
				}
			}
		}
	}
	rng := rand.New(rand.NewPCG(0, 0))
	shuffle := func(s []faultSite) { rng.Shuffle(len(s), func(i, j int) { s[i], s[j] = s[j], s[i] }) }
	var rest []faultSite
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		shuffle(groups[key])
		c.sites, rest = append(c.sites, groups[key][0]), append(rest, groups[key][1:]...)
	}
	shuffle(rest)
	c.groups, c.sites = len(groups), append(c.sites, rest...)
	t.Logf("%d fault sites in %d groups; %d power failures lost no durable write", len(c.sites), c.groups, cuts)
}

// run runs trials until it has injected n faults. A trial does not count if its operation did not
// occur, which depends on the timing of background work.
func (c *campaign) run(t *testing.T, n int) {
	clear(c.outcomes)
	var next, injected atomic.Int64
	next.Store(int64(*firstFault))
	t.Run("trials", func(t *testing.T) {
		for range runtime.GOMAXPROCS(0) {
			t.Run("worker", func(worker *testing.T) {
				worker.Parallel()
				var i int
				worker.Cleanup(func() {
					if worker.Failed() {
						worker.Logf("to reproduce: go test ./engine -run TestFaultCampaign -first-fault %d -faults 1", i)
					}
				})
				for injected.Load() < int64(n) && !t.Failed() {
					i = int(next.Add(1) - 1)
					if s := c.sites[i%len(c.sites)]; c.count(s.kind, runTrial(worker, s, i)) {
						injected.Add(1)
					}
				}
			})
		}
	})
	var report strings.Builder
	for _, kind := range faultKinds {
		fmt.Fprintf(&report, "\n%-18s", kind.name)
		for _, outcome := range slices.Sorted(maps.Keys(c.outcomes[kind.name])) {
			fmt.Fprintf(&report, "  %s: %d", outcome, c.outcomes[kind.name][outcome])
		}
	}
	t.Logf("injected %d faults in %d trials%s", injected.Load(), next.Load()-int64(*firstFault), &report)
}

// count records the outcome of a trial, and reports whether it had one.
func (c *campaign) count(kind *faultKind, outcome string) bool {
	if outcome == "" {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.outcomes[kind.name] == nil {
		c.outcomes[kind.name] = map[string]int{}
	}
	c.outcomes[kind.name][outcome]++
	return true
}
