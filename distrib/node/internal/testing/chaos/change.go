package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Role is a node's role in a membership change.
type Role uint8

// The roles.
const (
	Source Role = iota // sends the data that moves
	Target             // receives the data that moves
	Driver             // advances the change from stage to stage
)

// String returns the role's name.
func (r Role) String() string { return [...]string{"source", "target", "driver"}[r] }

// stages lists the stages of a membership change in order.
var stages = []core.Stage{core.StageWriteBoth, core.StageStream, core.StageVerify, core.StageSwitch, core.StageCleanUp}

// Change is a membership change, with the role of the node to kill at each stage.
type Change struct {
	Leave    int // number of the node that leaves, from 1; if 0, a new node joins
	Kills    map[core.Stage]Role
	Downtime time.Duration // how long a killed node stays down
}

// Changes returns three changes per round: two nodes join, then the oldest node leaves. If all is
// set, a node is killed at every stage, and each round kills every role once at every stage.
// Otherwise each change has one kill. The result is a deterministic function of the arguments.
func Changes(seed uint64, rounds int, all bool) (list []Change) {
	r := rand.New(rand.NewPCG(seed, uint64(rounds)))
	for i := range 3 * rounds {
		c := Change{Kills: map[core.Stage]Role{}, Downtime: time.Second + time.Duration(r.IntN(1000))*time.Millisecond}
		if i%3 == 2 {
			c.Leave = i/3 + 1
		}
		for k, stage := range stages {
			c.Kills[stage] = Role((i + i/3 + k) % 3)
		}
		if !all {
			only := stages[r.IntN(len(stages))]
			c.Kills = map[core.Stage]Role{only: c.Kills[only]}
		}
		list = append(list, c)
	}
	return list
}

// ChangeResult records the outcome of a membership change.
type ChangeResult struct {
	Name           string
	Planned, Moved uint64 // bytes
	Duration       time.Duration
	Kills          []string // kills performed, such as "n2, source in stream"
	Missed         []string // stages that ended before their planned kill
}

// RunChanges is like Run, but performs membership changes instead of injecting faults.
func RunChanges(ctx context.Context, o Options, changes []Change) (*Report, error) {
	return o.run(ctx, func(ctx context.Context, r *run) error {
		random := rand.New(rand.NewPCG(r.Seed, uint64(len(changes))))
		for _, c := range changes {
			if err := r.change(ctx, c, random); err != nil {
				return err
			}
			r.quietPeriod(ctx, time.Second)
		}
		return nil
	})
}

// change performs a membership change and waits until the cluster has recovered from it.
func (r *run) change(ctx context.Context, c Change, random *rand.Rand) error {
	w := Window{Kind: "join", From: time.Since(r.load.start)}
	name, want := fmt.Sprintf("n%d", c.Leave), &api.Change{Kind: "leave"}
	if c.Leave == 0 {
		if err := r.cluster.add(ctx); err != nil {
			return err
		}
		name, want.Kind = r.cluster.nodes[len(r.cluster.nodes)-1].name, "join"
	}
	want.Node, w.Kind, w.Name = name, want.Kind, want.Kind+" "+name
	if err := r.waitFor(ctx, r.cluster.recovered); err != nil {
		return fmt.Errorf("before %s: %w", w.Name, err)
	}
	t := &transition{run: r, Change: c, name: name, random: random, result: ChangeResult{Name: w.Name}}
	if err := t.begin(ctx, want); err != nil {
		return fmt.Errorf("%s: %w", w.Name, err)
	}
	r.cluster.nodes[r.cluster.indexOf(name)].leaving = c.Leave > 0
	start := time.Now()
	if err := t.follow(ctx); err != nil {
		return fmt.Errorf("%s: %w", w.Name, err)
	}
	t.result.Duration = time.Since(start)
	if c.Leave > 0 {
		if err := r.cluster.remove(ctx, r.cluster.indexOf(name)); err != nil {
			return fmt.Errorf("%s: %w", w.Name, err)
		}
	}
	if err := r.waitFor(ctx, r.cluster.recovered); err != nil {
		return fmt.Errorf("after %s: %w", w.Name, err)
	}
	w.To = time.Since(r.load.start)
	r.report.Windows, r.report.Changes = append(r.report.Windows, w), append(r.report.Changes, t.result)
	r.Logf("%s", t.result)
	return nil
}

// String returns a one-line summary.
func (c ChangeResult) String() string {
	return fmt.Sprintf("%s: moved %d of %d planned bytes in %.1f s; killed %s; missed [%s]", c.Name, c.Moved, c.Planned, c.Duration.Seconds(),
		strings.Join(c.Kills, ", "), strings.Join(c.Missed, " "))
}

// transition is a membership change in progress.
type transition struct {
	*run
	Change
	name   string // the node that joins or leaves
	id     string // ID of the committed plan
	epoch  uint64 // topology epoch at which the change started
	random *rand.Rand
	result ChangeResult
}

// begin plans and commits the change. It retries on any error, for example if the topology changed
// between the two calls.
func (t *transition) begin(ctx context.Context, want *api.Change) error {
	return t.waitFor(ctx, func(ctx context.Context) []string {
		plan, epoch, err := t.cluster.nodes[t.random.IntN(len(t.cluster.nodes))].commit(ctx, want)
		if err != nil {
			return []string{err.Error()}
		}
		t.id, t.epoch, t.result.Planned = plan.Id, epoch, plan.Bytes
		return nil
	})
}

// commit plans and commits changes, and returns the epoch at which they start.
func (n *node) commit(ctx context.Context, changes ...*api.Change) (plan *api.PlanResponse, epoch uint64, err error) {
	cluster := api.NewClusterClient(n.conn)
	if plan, err = cluster.Plan(ctx, &api.PlanRequest{Changes: changes}); err != nil {
		return nil, 0, err
	}
	committed, err := cluster.Commit(ctx, &api.CommitRequest{Id: plan.Id})
	return plan, committed.GetEpoch(), err
}

// follow polls the change's stage, performs the planned kills and returns when the change is
// complete.
func (t *transition) follow(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, t.WaitTimeout)
	defer cancel()
	counting, stop := context.WithCancel(ctx)
	var counted sync.WaitGroup
	counted.Go(func() { t.trackBytesMoved(counting, slices.Clone(t.cluster.nodes)) })
	defer counted.Wait()
	defer stop()
	seen := core.Stage("")
	for {
		stage, epoch := t.cluster.stage(ctx)
		switch {
		case ctx.Err() != nil:
			return fmt.Errorf("%w in stage %q of epoch %d", context.Cause(ctx), stage, epoch)
		case stage == "" && epoch > t.epoch:
			t.recordMissed(seen, "")
			return nil
		case stage != "" && stage != seen:
			t.recordMissed(seen, stage)
			seen = stage
			if role, kill := t.Kills[stage]; kill {
				if err := t.kill(ctx, stage, role); err != nil {
					return err
				}
			}
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// recordMissed records the stages strictly between last and now that had a kill planned. An empty
// now means that the change is complete.
func (t *transition) recordMissed(last, now core.Stage) {
	end := len(stages)
	if now != "" {
		end = slices.Index(stages, now)
	}
	for _, stage := range stages[slices.Index(stages, last)+1 : max(end, slices.Index(stages, last)+1)] {
		if _, kill := t.Kills[stage]; kill {
			t.result.Missed = append(t.result.Missed, string(stage))
		}
	}
}

// kill kills and restarts a node that has the given role.
func (t *transition) kill(ctx context.Context, stage core.Stage, role Role) error {
	node := t.pick(ctx, role)
	name := fmt.Sprintf("%s, %s in %s", t.cluster.nodes[node].name, role, stage)
	t.result.Kills = append(t.result.Kills, name)
	err := t.fault(ctx, Fault{Kind: Kill, Node: node, Duration: t.Downtime}, "kill "+name)
	if err != nil && t.cluster.nodes[node].leaving && t.cluster.hasLeft(ctx, t.name) {
		return nil // the change completed just before the kill, and a removed node refuses to restart
	}
	return err
}

// pick returns the index of a node that has the given role in the change.
func (t *transition) pick(ctx context.Context, role Role) int {
	own := t.cluster.indexOf(t.name)
	if role == Driver {
		for _, n := range t.cluster.nodes {
			if status, err := n.status(ctx); err == nil && status.Transition != nil {
				if at := t.cluster.indexOf(status.Transition.Owner); at >= 0 {
					return at
				}
			}
		}
	}
	if (role == Source) == (t.Leave > 0) {
		return own
	}
	others := make([]int, 0, len(t.cluster.nodes))
	for i := range t.cluster.nodes {
		if i != own {
			others = append(others, i)
		}
	}
	return others[t.random.IntN(len(others))]
}

// trackBytesMoved polls the number of bytes moved until ctx ends. It keeps the maximum, because a
// report omits the bytes received by a node that is down. Once a node is past the verify stage,
// only reports from past that stage count.
func (t *transition) trackBytesMoved(ctx context.Context, nodes []*node) {
	sawVerified := false
	for ctx.Err() == nil {
		for _, n := range nodes {
			status, err := n.status(ctx)
			if err != nil || status.Transition == nil || status.Transition.Id != t.id {
				continue
			}
			stage := core.Stage(status.Transition.Stage)
			verified := stage == core.StageSwitch || stage == core.StageCleanUp
			if sawVerified && !verified {
				continue // this node is still at an earlier stage
			}
			if verified && !sawVerified {
				t.result.Moved, sawVerified = 0, true
			}
			t.result.Moved = max(t.result.Moved, status.Transition.BytesMoved)
		}
		sleep(ctx, 50*time.Millisecond)
	}
}

// stage returns the stage and epoch reported by the node with the newest topology.
func (c *cluster) stage(ctx context.Context) (stage core.Stage, epoch uint64) {
	for _, n := range c.nodes {
		if ring, err := n.ring(ctx); err == nil && ring.Epoch > epoch {
			stage, epoch = core.Stage(ring.Stage), ring.Epoch
		}
	}
	return stage, epoch
}

// hasLeft reports whether the named node has been removed, according to the first node that
// responds and has no change in progress.
func (c *cluster) hasLeft(ctx context.Context, name string) bool {
	for _, n := range c.nodes {
		if ring, err := n.ring(ctx); err == nil && ring.Stage == "" {
			return !slices.ContainsFunc(ring.Members, func(m *api.Member) bool { return m.Name == name })
		}
	}
	return false
}

// ring returns the node's view of the ring.
func (n *node) ring(ctx context.Context) (*api.RingResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return api.NewClusterClient(n.conn).Ring(ctx, &api.RingRequest{})
}
