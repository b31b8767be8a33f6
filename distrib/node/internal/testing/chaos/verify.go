package chaos

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
)

// poll calls missing until it returns no unmet conditions. If ctx ends first, the error lists the
// conditions that were still unmet.
func poll(ctx context.Context, missing func(context.Context) []string) error {
	var pending []string
	for {
		now := missing(ctx)
		if len(now) == 0 {
			return nil
		}
		if ctx.Err() == nil || pending == nil { // an interrupted call would hide the reasons
			pending = now
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %s", context.Cause(ctx), strings.Join(pending, "; "))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// recovered lists the reasons why the cluster cannot yet tolerate another fault. All nodes must see
// each other as up, and none may be rebuilding.
func (c *cluster) recovered(ctx context.Context) (missing []string) {
	for _, n := range c.staying() {
		status, err := n.status(ctx)
		if err != nil {
			missing = append(missing, fmt.Sprintf("%s: %v", n.name, err))
			continue
		}
		for _, other := range c.staying() {
			i := slices.IndexFunc(status.Members, func(m *api.MemberState) bool { return m.Member.Name == other.name })
			if i < 0 {
				missing = append(missing, fmt.Sprintf("%s does not know %s", n.name, other.name))
			} else if m := status.Members[i]; m.State != "up" || (other == n && m.Reason != "") {
				missing = append(missing, fmt.Sprintf("%s reports %s as %s: %s", n.name, other.name, m.State, m.Reason))
			}
		}
	}
	return missing
}

// staying returns the nodes that are not leaving the cluster.
func (c *cluster) staying() (list []*node) {
	for _, n := range c.nodes {
		if !n.leaving {
			list = append(list, n)
		}
	}
	return list
}

// converged extends recovered: it also lists pending hints and ranges that await repair.
func (c *cluster) converged(ctx context.Context) []string {
	missing := c.recovered(ctx)
	for _, n := range c.nodes {
		status, err := n.status(ctx)
		if err != nil {
			return append(missing, fmt.Sprintf("%s: %v", n.name, err))
		}
		if status.DirtySlots > 0 {
			missing = append(missing, fmt.Sprintf("%s has %d dirty slots", n.name, status.DirtySlots))
		}
		for _, k := range status.Hints {
			missing = append(missing, fmt.Sprintf("%s holds %d bytes of hints for %s (%s)", k.Node, k.Bytes, k.Target, k.State))
		}
	}
	return missing
}

// canLoseDisk lists the reasons why the cluster cannot yet tolerate the loss of a node's directory.
// The cluster must have converged, and an embedded etcd must have all its members.
func (c *cluster) canLoseDisk(ctx context.Context) []string {
	missing := c.converged(ctx)
	if len(c.etcd) > 0 {
		return missing
	}
	for _, n := range c.nodes {
		t := meta.ReadCached(filepath.Join(n.dir, "topology"))
		if t == nil || len(t.MetadataEndpoints) < min(len(c.nodes), 3) {
			missing = append(missing, n.name+": the cached topology lists too few metadata members")
		}
	}
	return missing
}

// awaitRedundancy waits until the cluster can tolerate the loss of a node's directory. It pauses
// the linearizable clients meanwhile, because their contended keys keep marking slots dirty. It
// then waits for each to succeed, so that the pause does not count as a gap in the next window.
func (r *run) awaitRedundancy(ctx context.Context) error {
	err := r.load.withLinearPaused(func() error { return r.waitFor(ctx, r.cluster.canLoseDisk) })
	if err != nil {
		return err
	}
	linear, resumed := r.load.clients[r.Clients:][:r.Linear], time.Since(r.load.start)
	return r.waitFor(ctx, func(context.Context) []string { return failingSince(linear, resumed) })
}

// repair runs a full anti-entropy repair on every node.
func (c *cluster) repair(ctx context.Context) error {
	for _, n := range c.nodes {
		stream, err := api.NewClusterClient(n.conn).Repair(ctx, &api.RepairRequest{All: true})
		var p *api.RepairProgress
		for err == nil && p.GetError() == "" {
			p, err = stream.Recv()
		}
		if text := p.GetError(); text != "" {
			err = errors.New(text)
		}
		if err != io.EOF {
			return fmt.Errorf("repair at %s: %w", n.name, err)
		}
	}
	return nil
}

// findDivergent reads every key from each of its replicas separately and then from all together. It
// returns a description of each key whose replicas differ.
func (c *cluster) findDivergent(ctx context.Context, keys []string) (divergent []string, err error) {
	found := make([]string, len(keys))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(8)
	for i, key := range keys {
		g.Go(func() (err error) {
			found[i], err = c.compareReplicas(ctx, key)
			return err
		})
	}
	err = g.Wait()
	return slices.DeleteFunc(found, func(s string) bool { return s == "" }), err
}

// compareReplicas implements findDivergent for one key. If the replicas disagree, differ describes
// the versions that each holds.
func (c *cluster) compareReplicas(ctx context.Context, key string) (differ string, err error) {
	where, err := api.NewClusterClient(c.nodes[0].conn).Where(ctx, &api.WhereRequest{Key: []byte(key)})
	if err != nil {
		return "", err
	}
	var held []string
	for _, owner := range where.Owners {
		at := c.indexOf(owner.Name)
		if at < 0 {
			return "", fmt.Errorf("%s is still assigned to %s, which has left the cluster", key, owner.Name)
		}
		own, err := c.nodes[at].read(ctx, key, &api.Level{Nodes: 1, Strict: true})
		if err != nil {
			return "", err
		}
		held = append(held, owner.Name+" "+describe(own))
	}
	siblings, err := c.nodes[0].read(ctx, key, &api.Level{Consistency: api.Consistency_ALL, Strict: true})
	if err != nil {
		return "", err
	}
	held = append(held, "all "+describe(siblings))
	if slices.ContainsFunc(held, func(s string) bool { return withoutLabel(s) != withoutLabel(held[0]) }) {
		differ = key + ": " + strings.Join(held, ", ")
	}
	return differ, nil
}

func withoutLabel(s string) string {
	_, rest, _ := strings.Cut(s, " ")
	return rest
}

func (n *node) read(ctx context.Context, key string, level *api.Level) ([]*api.Sibling, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	r, err := api.NewKVClient(n.conn).Get(ctx, &api.GetRequest{Key: []byte(key), Level: level}, grpc.WaitForReady(true))
	if err != nil {
		return nil, fmt.Errorf("read %s at %s: %w", key, n.name, err)
	}
	return r.Siblings, nil
}

// describe returns the sorted dots of the siblings.
func describe(siblings []*api.Sibling) string {
	var dots []string
	for _, s := range siblings {
		dots = append(dots, fmt.Sprintf("%d.%d:%d", s.Dot.GetNode(), s.Dot.GetActorEpoch(), s.Dot.GetCounter()))
	}
	slices.Sort(dots)
	return "{" + strings.Join(dots, " ") + "}"
}

// peerStates returns how the other nodes see node subject, and how it sees them. The map's
// keys are pairs of observer and observed node. The node at index skip is not asked.
func (c *cluster) peerStates(ctx context.Context, subject, skip int) map[[2]string]string {
	all := map[[2]string]string{}
	for i, n := range c.nodes {
		if i == skip {
			continue
		}
		status, err := n.status(ctx)
		if err != nil {
			continue
		}
		for _, m := range status.Members {
			if m.Member.Name != n.name && (i == subject || m.Member.Name == c.nodes[subject].name) {
				all[[2]string{n.name, m.Member.Name}] = m.State
			}
		}
	}
	return all
}

// describeDown returns a message such as "n2 saw n1 as down" for each state that is down.
func describeDown(states map[[2]string]string) (list []string) {
	for pair, state := range states {
		if state == "down" {
			list = append(list, pair[0]+" saw "+pair[1]+" as down")
		}
	}
	slices.Sort(list)
	return list
}

// alreadyDown reports whether all nodes that f separates already saw each other as down.
func (c *cluster) alreadyDown(f Fault, before map[[2]string]string) bool {
	separated := 0
	for pair, state := range before {
		if f.Kind == DropLink && !slices.Contains(pair[:], c.nodes[f.Peer].name) {
			continue
		}
		separated++
		if state != "down" {
			return false
		}
	}
	return separated > 0
}

// timeDetection polls until a node reports a peer as down or ctx ends. It returns the times from
// start until the first reports of suspect and of down. It ignores states that have not changed
// since before the fault.
func (c *cluster) timeDetection(ctx context.Context, f Fault, start time.Time, before map[[2]string]string) (suspect, down time.Duration) {
	skip := f.Node // a killed or paused node cannot respond
	if f.Kind == Partition || f.Kind == DropInbound || f.Kind == DropOutbound || f.Kind == DropLink || f.Kind.skewsClock() {
		skip = -1
	}
	for ctx.Err() == nil && down == 0 {
		for pair, state := range c.peerStates(ctx, f.Node, skip) {
			if state == before[pair] {
				continue
			}
			delete(before, pair)
			if state != "up" && suspect == 0 {
				suspect = time.Since(start)
			}
			if state == "down" && down == 0 {
				down = time.Since(start)
			}
		}
		time.Sleep(20 * time.Millisecond)
	}
	return suspect, down
}
