package topology

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestScripts runs the datadriven scripts in testdata. Nodes are named n1, n2, ... and have the IDs
// 1, 2, ... The commands are:
//
//	define     Creates a topology. Each line is a member ("n1", "n2 weight 2") or a joining
//	           node ("n4 waits").
//	plan       Plans one change per line ("join n4"). down=(n1) marks nodes as down.
//	           Every range has 100 bytes.
//	commit     Commits the last plan. driver=n2 chooses the driver.
//	step       Tries to advance the change, given one report per line: "n1 epoch 7", then
//	           optionally "oldest 6", "done", "ranges 3/12", "problem TEXT", "down", or
//	           "before" for a report about an earlier stage.
//	abort      Aborts the change in progress.
//	recover    Forces a recovery without the nodes in down=(..), driven by n1.
//	take-over  Makes the named node the driver.
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		s := &scriptEnv{}
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			out, err := s.run(t, d)
			if err != nil {
				return err.Error() + "\n"
			}
			return out
		})
	})
}

type scriptEnv struct {
	t    *core.Topology
	plan *Plan
}

func rolesOf(t *testing.T, top *core.Topology) *roles {
	p, err := new(Placements).get(top)
	require.NoError(t, err)
	r, err := p.roles()
	require.NoError(t, err)
	return r
}

func idOf(name string) uint64 {
	id, err := strconv.ParseUint(strings.TrimPrefix(name, "n"), 10, 64)
	if err != nil {
		panic(err)
	}
	return id
}

func (s *scriptEnv) run(t *testing.T, d *datadriven.TestData) (string, error) {
	down := func(id uint64) bool {
		for _, a := range d.CmdArgs {
			if a.Key == "down" && slices.Contains(a.Vals, fmt.Sprintf("n%d", id)) {
				return true
			}
		}
		return false
	}
	var err error
	switch d.Cmd {
	case "define":
		s.t = &core.Topology{ClusterID: "c", Epoch: 7, Replicas: 3}
		for line := range strings.Lines(d.Input) {
			f := strings.Fields(line)
			m := core.Member{ID: idOf(f[0]), Name: f[0]}
			switch {
			case len(f) > 1 && f[1] == "waits":
				s.t.Joining = append(s.t.Joining, m)
				continue
			case len(f) > 2 && f[1] == "weight":
				if m.Weight, err = strconv.ParseFloat(f[2], 64); err != nil {
					return "", err
				}
			}
			s.t.Members = append(s.t.Members, m)
		}
	case "plan":
		var changes []Change
		for line := range strings.Lines(d.Input) {
			f := append(strings.Fields(line), "", "")
			c := Change{Kind: Kind(f[0]), Node: f[1]}
			if c.Kind == Replace {
				c.Replacement = f[3]
			}
			if c.Kind == Weight {
				if c.Weight, err = strconv.ParseFloat(f[2], 64); err != nil {
					return "", err
				}
			}
			if c.Kind == Replicas {
				c = Change{Kind: Replicas, Replicas: int(idOf(f[1]))}
			}
			changes = append(changes, c)
		}
		if s.plan, err = NewPlan(s.t, changes, down); err != nil {
			return "", err
		}
		return show(s.plan), nil
	case "commit":
		p, err := planFromID(s.t, s.plan.ID, down)
		if err != nil {
			return "", err
		}
		driver := "n1"
		d.MaybeScanArgs(t, "driver", &driver)
		s.t = p.Commit(idOf(driver))
	case "step":
		reports := map[uint64]nodeReport{}
		for line := range strings.Lines(d.Input) {
			id, r := s.report(line)
			reports[id] = r
		}
		next, waiting := stepChange(s.t, rolesOf(t, s.t), reports)
		if next == nil {
			var out strings.Builder
			for _, w := range waiting {
				fmt.Fprintf(&out, "waits for %s\n", w)
			}
			return out.String(), nil
		}
		s.t = next
	case "abort":
		next, err := Abort(s.t, s.t.Change.ID)
		if err != nil {
			return "", err
		}
		s.t = next
	case "recover":
		var lost []uint64
		for _, m := range allNodes(s.t) {
			if down(m.ID) {
				lost = append(lost, m.ID)
			}
		}
		next, err := ForceRecovery(s.t, lost, 1, time.Now())
		if err != nil {
			return "", err
		}
		s.t = next
	case "take-over":
		s.t = withDriver(s.t, idOf(d.CmdArgs[0].Key))
	default:
		return "", fmt.Errorf("unknown command %s", d.Cmd)
	}
	return s.show(), nil
}

// report parses one line of a step command into a node ID and its report.
func (s *scriptEnv) report(line string) (uint64, nodeReport) {
	f := append(strings.Fields(line), "")
	r := nodeReport{Change: s.t.Change.ID, Stage: s.t.Change.Stage}
	for i := 1; i < len(f); i++ {
		switch f[i] {
		case "epoch":
			_, _ = fmt.Sscan(f[i+1], &r.Epoch)
			r.OldestSent = r.Epoch
		case "oldest":
			_, _ = fmt.Sscan(f[i+1], &r.OldestSent)
		case "done":
			r.Done = true
		case "down":
			r.Problem, r.Skippable = "node is down", true
		case "before":
			r.Stage = "before"
		case "ranges":
			_, _ = fmt.Sscanf(f[i+1], "%d/%d", &r.Ranges, &r.TotalRanges)
		case "problem":
			r.Problem = strings.TrimSpace(strings.Join(f[i+1:], " "))
			i = len(f)
		}
	}
	return idOf(f[0]), r
}

func show(p *Plan) string {
	var out strings.Builder
	moves, total, seconds := p.measure(slices.Repeat([]int64{100}, len(p.gains)), 10_000)
	for _, m := range moves {
		fmt.Fprintf(&out, "%s -> %s  %d ranges, %d bytes\n", m.From, m.To, m.Ranges, m.Bytes)
	}
	fmt.Fprintf(&out, "%d ranges, %d bytes, %.1f s\n", len(p.gains), total, seconds)
	for _, n := range p.Notes {
		fmt.Fprintf(&out, "note: %s\n", n)
	}
	return out.String() + p.ID + "\n"
}

func (s *scriptEnv) show() string {
	var out strings.Builder
	fmt.Fprintf(&out, "epoch %d, members %s", s.t.Epoch, joinNames(s.t.Members))
	if len(s.t.Joining) > 0 {
		fmt.Fprintf(&out, ", waiting %s", joinNames(s.t.Joining))
	}
	if c := s.t.Change; c != nil {
		stage := c.Stage
		if c.Fenced {
			stage += " (fenced)"
		}
		fmt.Fprintf(&out, "\n%s since %d, then %s, driven by n%d", stage, c.StageEpoch, joinNames(c.Next), c.Driver)
		for _, id := range c.Dead {
			fmt.Fprintf(&out, ", without n%d", id)
		}
	}
	if s.t.Fence > 0 {
		fmt.Fprintf(&out, "\nrequests of epochs below %d are refused", s.t.Fence)
	}
	return out.String() + "\n"
}
