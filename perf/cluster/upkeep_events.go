package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
	"github.com/cambiumdb/cambium/internal/tool/proc"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// upkeepEvent is one step of the scenario "upkeep". It does not depend on the earlier ones.
type upkeepEvent struct {
	name     string
	prepare  func(*upkeepBench, context.Context) error // is not measured, and may be nil
	run      func(*upkeepBench, context.Context) error
	verifies bool // see verifyAlone
	targets  []upkeepTarget
}

const restoreEvent = "restore"

var upkeepEvents = []upkeepEvent{
	{name: "steady", run: func(u *upkeepBench, ctx context.Context) error { return sleep(ctx, u.cfg.Duration) }},
	// The first restart lets the node finish any scrub that is due.
	{name: "restart", prepare: (*upkeepBench).restart, run: (*upkeepBench).restart, targets: readsLittle},
	{name: "missed-writes", prepare: (*upkeepBench).missWrites, run: (*upkeepBench).startVictim, verifies: true, targets: readsLittle},
	{name: "corrupt-values", run: corruptBlock("default"), verifies: true, targets: readsLittle},
	{name: "corrupt-versions", run: corruptBlock("versions"), verifies: true, targets: readsLittle},
	{name: "first-backup", run: (*upkeepBench).firstBackup},
	{name: "backup", prepare: (*upkeepBench).changeKeys, run: (*upkeepBench).backUp, targets: readsLittle},
	{name: "rebuild", run: (*upkeepBench).rebuild, verifies: true, targets: copiesOnce},
	{name: "join", prepare: (*upkeepBench).startNewNode, run: (*upkeepBench).join, verifies: true, targets: copiesOnce},
	{name: restoreEvent, prepare: (*upkeepBench).replaceCluster, run: (*upkeepBench).restore, verifies: true},
}

const (
	missedWrites = 30
	// One in this many keys changes between two backups.
	changedEvery = 100
	// scrubDelay exceeds the time after which a node that has started begins a scrub that is due.
	scrubDelay = 3 * time.Second
)

// dataBytes returns the size of all keys and values.
func (c Config) dataBytes() int64 { return c.Keys * (keySize + int64(c.ValueSize)) }

func (u *upkeepBench) victim() *server { return u.servers.list[intactNodes] }

func (u *upkeepBench) startVictim(ctx context.Context) error { return u.victim().start(ctx) }

// stopVictim saves the node's metrics, and then applies the actions with the given verbs to it.
func (u *upkeepBench) stopVictim(ctx context.Context, verbs ...string) error {
	if err := u.exited.addServer(ctx, u.victim()); err != nil {
		return err
	}
	for _, verb := range verbs {
		if err := u.servers.apply(ctx, action{verb: verb, node: u.victim().Name}); err != nil {
			return err
		}
	}
	return nil
}

// restart starts the node without slowScrub, which would hide a repeated scrub.
func (u *upkeepBench) restart(ctx context.Context) error {
	if err := u.stopVictim(ctx, "shutdown"); err != nil {
		return err
	}
	command := u.victim().command
	command.Env = nil
	if err := u.victim().Start(ctx, command); err != nil {
		return err
	}
	return sleep(ctx, scrubDelay)
}

func (u *upkeepBench) missWrites(ctx context.Context) error {
	if err := u.stopVictim(ctx, "kill"); err != nil {
		return err
	}
	// The stride spreads the writes over all indexes, so that the load does not repair them.
	stride := max(1, u.cfg.Keys/missedWrites/linearizableEvery) * linearizableEvery
	_, err := u.runStep(ctx, loadgen.Step{Op: loadgen.OpFill, Keys: missedWrites * stride, Stride: stride})
	return err
}

func (u *upkeepBench) rebuild(ctx context.Context) error {
	u.copied = u.cfg.dataBytes()
	if err := u.stopVictim(ctx, "kill", "wipe"); err != nil {
		return err
	}
	return u.startVictim(ctx)
}

func (u *upkeepBench) startNewNode(ctx context.Context) error {
	addrs, err := freeport.Find("127.0.0.1", 1)
	if err != nil {
		return err
	}
	u.servers.addNode(u.cfg, u.victim().command.Path, addrs[0])
	return u.startAll(ctx)
}

func (u *upkeepBench) join(ctx context.Context) error {
	conn, err := api.Dial(u.servers.addrs[0], insecure.NewCredentials())
	if err != nil {
		return err
	}
	defer conn.Close()
	node := api.NewClusterClient(conn)
	plan, err := node.Plan(ctx, &api.PlanRequest{Changes: []*api.Change{{Kind: "join", Node: serverName(u.cfg.Nodes)}}})
	if err != nil {
		return fmt.Errorf("plan: %w", err)
	}
	u.copied = int64(plan.GetBytes())
	if _, err := node.Commit(ctx, &api.CommitRequest{Id: plan.GetId()}); err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	return poll(ctx, convergeTimeout, func(ctx context.Context) error {
		ring, err := node.Ring(ctx, &api.RingRequest{})
		if err == nil && len(ring.GetMembers()) == u.cfg.Nodes {
			return fmt.Errorf("the change is at stage %q", ring.GetStage())
		}
		return err
	})
}

// poll calls try until it succeeds. After the timeout, it returns the last error.
func poll(ctx context.Context, timeout time.Duration, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("gave up after %s", timeout))
	defer cancel()
	for {
		err := try(ctx)
		if err == nil {
			return nil
		}
		if ended := sleep(ctx, 200*time.Millisecond); ended != nil {
			return errors.Join(ended, err)
		}
	}
}

func (u *upkeepBench) backupDir() string { return filepath.Join(u.dir, "backup") }

func (u *upkeepBench) backUp(ctx context.Context) error {
	return u.servers.kvctl(ctx, "backup", "create", u.backupDir())
}

func (u *upkeepBench) firstBackup(ctx context.Context) error {
	u.copied = u.cfg.dataBytes()
	return u.backUp(ctx)
}

// changeKeys overwrites some keys after the first backup. It then restarts the nodes, because the
// memory of a large node would hold neither the changes nor all versions.
func (u *upkeepBench) changeKeys(ctx context.Context) error {
	if _, err := os.Stat(u.backupDir()); err != nil {
		if err := u.backUp(ctx); err != nil {
			return err
		}
	}
	if _, err := u.runStep(ctx, loadgen.Step{Op: loadgen.OpFill, Keys: max(1, u.cfg.Keys/changedEvery)}); err != nil {
		return err
	}
	return inOrder(ctx, u.converge, u.servers.supervisor.StopAll, u.startAll)
}

// replaceCluster backs up the last writes of the load, and starts an empty cluster.
func (u *upkeepBench) replaceCluster(ctx context.Context) error {
	if err := u.backUp(ctx); err != nil {
		return err
	}
	s := u.servers
	s.supervisor.KillAll()
	if err := proc.Parallel(s.list, func(sv *server) error { return s.apply(ctx, action{verb: "wipe", node: sv.Name}) }); err != nil {
		return err
	}
	s.list = s.list[:u.cfg.Nodes]
	return u.startAll(ctx)
}

func (u *upkeepBench) restore(ctx context.Context) error {
	u.copied = u.cfg.dataBytes()
	return u.servers.kvctl(ctx, "backup", "restore", u.backupDir())
}
