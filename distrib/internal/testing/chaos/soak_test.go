package chaos

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/internal/results"
)

// soakHead begins the file that SOAK_MARKDOWN names.
const soakHead = `# Long runs

What the cluster has shown in long runs of real processes, with the commit. ` + "`make soak`" + ` writes this file; it is not edited by hand. Each run ends
with a check of all that clients were told: a violation is a write that was acknowledged and is lost, one that was overwritten and came back, or one
that failed and is there.

A *gap* is a client's longest time without a success while a fault lasts, and until the cluster has recovered from it: the median client's in the median
fault, and the longest of all. One that lies in a fault only in part counts, for the time without a fault beside it too. *Suspect* and *down* are the
times until a node first said so of another. *Past detection* is by how much a gap was longer than a fault went undetected: until then, or until
it was over. *Less standstill* is the longest gap without the time in which the device that all nodes share stood still: a page that was written and synced
beside them took more than 30 ms then.

Nodes sync each write, unless the title says that they do once a second, which is what they do by themselves. They are given
` + nodeMemory + ` of memory each, since they share a machine; before commit 78fb0d7 each took up to a quarter of it.
`

// TestSoak are the long forms, each a step of make soak. CHAOS_SEED is the seed.
func TestSoak(t *testing.T) {
	if os.Getenv("CAMBIUM_SOAK") == "" {
		t.Skip("CAMBIUM_SOAK is not set")
	}
	seed, err := strconv.ParseUint(os.Getenv("CHAOS_SEED"), 10, 64)
	if err != nil {
		seed = 1
	}
	step := func(name, title string, nodes, keys int, run func(t *testing.T, o Options) (*Report, error)) {
		t.Run(name, func(t *testing.T) {
			o := options(t, nodes, keys, seed)
			how := results.NewOrigin([]string{"make", "soak", "STEPS=" + name}, o.Dir, time.Now())
			how.Build.Revision, how.Build.Modified = git(t, "rev-parse", "HEAD"), git(t, "status", "--porcelain", ":/", ":!/docs/results/soak.md") != ""
			r, err := run(t, o)
			record(t, title, how, seed, r, err)
			requireCorrect(t, r, err)
			requireAvailable(t, r)
			require.Empty(t, r.Undecided)
			if r.Linear == 0 { // what registers hold grows meanwhile
				requireMovedAsPlanned(t, r, len(r.Changes))
			}
			if name == "topology" {
				requireKilledAtEachStage(t, r)
			}
		})
	}
	faults := func(kinds []Kind, d time.Duration) func(t *testing.T, o Options) (*Report, error) {
		return func(t *testing.T, o Options) (*Report, error) {
			o.MaxDuration = d
			return Run(t.Context(), o, Plan(o.Seed, o.Nodes, kinds, d))
		}
	}
	perSecond := func(run func(t *testing.T, o Options) (*Report, error)) func(t *testing.T, o Options) (*Report, error) {
		return func(t *testing.T, o Options) (*Report, error) {
			o.Sync = "per-second"
			return run(t, o)
		}
	}
	linear := func(run func(t *testing.T, o Options) (*Report, error)) func(t *testing.T, o Options) (*Report, error) {
		return func(t *testing.T, o Options) (*Report, error) {
			o.Clients, o.Linear = 2, 6
			return run(t, o)
		}
	}
	step("chaos-3", "Faults, 3 nodes", 3, 40, faults(BasicKinds, 10*time.Minute))
	step("chaos-5", "Faults, 5 nodes", 5, 40, faults(BasicKinds, 10*time.Minute))
	step("chaos-3-per-second", "Faults, 3 nodes that sync once a second", 3, 40, perSecond(faults(BasicKinds, 10*time.Minute)))
	step("chaos-5-per-second", "Faults, 5 nodes that sync once a second", 5, 40, perSecond(faults(BasicKinds, 10*time.Minute)))
	step("kill-5", "Kills, 5 nodes", 5, 40, faults([]Kind{Kill}, 4*time.Minute))
	step("wipe", "Directories lost, and brought back old", 3, 40, faults(DiskKinds, 5*time.Minute))
	step("topology", "Nodes join and leave", 3, 6000, func(t *testing.T, o Options) (*Report, error) {
		o.useStableDataSize()
		changes := Changes(seed, 4, true)
		for _, c := range changes[9:] { // this stage is often over by the time that who was killed in the one before is back
			maps.DeleteFunc(c.Kills, func(s core.Stage, _ Role) bool { return s != core.StageSwitch })
		}
		return RunChanges(t.Context(), o, changes)
	})
	step("linear-3", "Linearizable operations, 3 nodes", 3, 40, linear(faults(BasicKinds, 15*time.Minute)))
	step("linear-5", "Linearizable operations, 5 nodes", 5, 40, linear(faults(BasicKinds, 15*time.Minute)))
	step("linear-wipe", "Linearizable operations, directories lost, and brought back old", 3, 40, linear(faults(DiskKinds, 15*time.Minute)))
	step("linear-per-second", "Linearizable operations, 3 nodes that sync others once a second", 3, 40, perSecond(linear(faults(BasicKinds, 15*time.Minute))))
	step("linear-topology", "Linearizable operations, nodes join and leave", 3, 40, linear(func(t *testing.T, o Options) (*Report, error) {
		return RunChanges(t.Context(), o, Changes(seed, 3, true))
	}))
	step("counter", "A counter", 3, 40, linear(func(t *testing.T, o Options) (*Report, error) {
		return RunCounter(t.Context(), o, Plan(o.Seed, o.Nodes, []Kind{Kill, Partition}, time.Hour), 64, 1000)
	}))
	step("metadata", "No metadata", 3, 40, func(t *testing.T, o Options) (*Report, error) {
		e := newEtcd(t)
		o.Etcd = e.endpoints
		return RunOutages(t.Context(), o, []Outage{
			{Name: "killed", Stop: e.kill, Start: e.start, Faults: Plan(seed, 3, []Kind{Kill, Pause, Restart}, 90*time.Second), Duration: 5 * time.Minute, RestartAll: true},
			{Name: "stopped", Stop: e.Pause, Start: e.Resume, Faults: Plan(seed, 3, []Kind{Kill, Restart}, 30*time.Second), Duration: time.Minute},
		})
	})
}

// requireAvailable wants no eventual operation to have failed but those in flight when a fault began, unless all nodes were dead. The short
// forms do not ask for that: beside other tests a deadline may pass for want of a processor.
func requireAvailable(t *testing.T, r *Report) {
	for _, w := range r.Windows {
		allDead := slices.ContainsFunc(r.Windows, func(o Window) bool { return o.Kind == allKilled && o.From <= w.To && w.From <= o.To })
		if !allDead {
			require.Zero(t, w.Eventual.StartedDuring, "eventual operations that began in %q, and failed", w.Name)
		}
	}
}

// requireKilledAtEachStage wants each role to have been killed at each stage, in one change or another.
func requireKilledAtEachStage(t *testing.T, r *Report) {
	kinds := map[string]bool{}
	for _, c := range r.Changes {
		for _, kill := range c.Kills {
			_, roleInStage, _ := strings.Cut(kill, ", ")
			kinds[roleInStage] = true
		}
	}
	require.Len(t, kinds, 3*5, "source, target and owner, from write-both to clean-up")
}

// record writes what a step has shown to the file that SOAK_MARKDOWN names.
func record(t *testing.T, title string, how results.Origin, seed uint64, r *Report, err error) {
	file := os.Getenv("SOAK_MARKDOWN")
	if file == "" {
		return
	}
	text := fmt.Sprintf("seed %d\n", seed)
	if err != nil {
		text += "FAILED " + err.Error()
	} else {
		text += r.Summary()
	}
	require.NoError(t, results.WriteSection(file, soakHead, title, how.Section(title, text)))
}

// git is what git says; empty: this is no clone.
func git(t *testing.T, args ...string) string {
	out, err := exec.Command("git", args...).Output()
	if err != nil {
		t.Logf("git %v: %v", args, err)
	}
	return strings.TrimSpace(string(out))
}
