package topology

import (
	"cmp"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Plan describes the data movement that a set of changes causes. It can be committed only while the
// topology is still the one that it was made for.
type Plan struct {
	ID    string
	Epoch uint64      // epoch that the plan was made for
	gains []rangeGain // ranges that get a new owner
	Notes []string

	topology *core.Topology
	changes  []Change
	next     []core.Member
	replicas int // see core.Change.Replicas
	dead     []uint64
	bytes    int64
}

// rangeGain is a range that node To gains. From lists its old owners, excluding dead nodes.
type rangeGain struct {
	ring.Span
	To   uint64
	From []uint64
}

// plannedMove is the total that moves from one node to another. A range with several old owners is
// attributed to the first.
type plannedMove struct {
	From, To string
	Ranges   int
	Bytes    int64
}

// NewPlan plans changes to t. The down function reports whether a node is considered down. A member
// that is down and leaves is treated as dead: the change neither waits for it nor copies data from
// it.
func NewPlan(t *core.Topology, changes []Change, down func(node uint64) bool) (*Plan, error) {
	if c := t.Change; c != nil {
		return nil, fmt.Errorf("plan: change %s is still in progress (stage %s); wait for it to finish or abort it", c.ID, c.Stage)
	}
	next, err := membersAfter(t, changes, down)
	if err != nil {
		return nil, fmt.Errorf("plan: %w", err)
	}
	p := &Plan{Epoch: t.Epoch, topology: t, changes: changes, next: next}
	if p.replicas, err = replicasAfter(t, changes); err != nil {
		return nil, fmt.Errorf("plan: %w", err)
	}
	for _, m := range t.Members {
		switch gone := !hasMember(next, m.ID); {
		case down(m.ID) && gone:
			p.dead = append(p.dead, m.ID)
			p.Notes = append(p.Notes, fmt.Sprintf("%s is down: data stored only on that node will be lost", m.Name))
		case down(m.ID):
			p.Notes = append(p.Notes, fmt.Sprintf("%s is down: the change will wait until it is back", m.Name))
		}
	}
	for _, m := range t.Joining {
		if slices.Contains(changes, Change{Kind: Leave, Node: m.Name}) && !hasMember(next, m.ID) {
			p.dead = append(p.dead, m.ID)
			p.Notes = append(p.Notes, fmt.Sprintf("%s never finished joining: the cluster will stop waiting for it", m.Name))
		}
	}
	for _, m := range next {
		if !hasMember(t.Members, m.ID) && down(m.ID) {
			return nil, fmt.Errorf("plan: joining node %s is down; start it first", m.Name)
		}
	}
	p.noteReplicas()
	during := *t
	during.Change = &core.Change{Next: next, Replicas: p.replicas, Dead: p.dead}
	rings, err := new(Placements).get(&during)
	if err == nil {
		p.gains, err = computeGains(ring.Moves(rings.old.Ring, rings.next.Ring), during.Change)
	}
	if err != nil {
		return nil, fmt.Errorf("plan: %w", err)
	}
	p.ID, err = p.id()
	return p, err
}

// noteReplicas adds the notes about the number of replicas that keys will have.
func (p *Plan) noteReplicas() {
	t, members := p.topology, len(p.next)
	n := cmp.Or(p.replicas, t.Replicas)
	if n < t.Replicas {
		p.Notes = append(p.Notes, fmt.Sprintf("the surplus replicas will be deleted, and requests with R or W above %d will fail", n))
	}
	if members >= n {
		return
	}
	p.Notes = append(p.Notes, fmt.Sprintf("only %d members will remain: keys will have %d replicas instead of %d", members, members, n))
	waiting := slices.DeleteFunc(slices.Clone(t.Joining), func(m core.Member) bool { return hasMember(p.next, m.ID) || slices.Contains(p.dead, m.ID) })
	if len(waiting) > 0 {
		p.Notes = append(p.Notes, "nodes are waiting to join; add them with --join "+strings.ReplaceAll(joinNames(waiting), " ", ","))
	}
}

// computeGains returns the ranges that each member must copy in the change c, which makes the given
// moves. Unless c is forced, it fails if a majority of a range's owners are dead.
//
// If a range loses owners on balance, the owners that stay copy it from the others too. A quorum of
// them need not intersect a quorum of the old owners, so they could otherwise miss an acknowledged
// write or a decided value. See claim 7 in package register.
func computeGains(moves []ring.Move, c *core.Change) (list []rangeGain, err error) {
	for _, m := range moves {
		alive := slices.DeleteFunc(slices.Clone(m.From), func(id uint64) bool { return slices.Contains(c.Dead, id) })
		if dead := len(m.From) - len(alive); dead > len(m.From)/2 && !c.Forced {
			return nil, fmt.Errorf(
				"%d of the %d owners of range %s are down, so acknowledged writes could be lost; start them, or accept the loss with kvctl cluster recover",
				dead, len(m.From), m.Range)
		}
		if len(alive) == 0 { // the range starts empty
			continue
		}
		for _, span := range m.Range.Spans() {
			for _, id := range m.Gain {
				list = append(list, rangeGain{Span: span, To: id, From: alive})
			}
			for i, id := range alive {
				if len(m.Lose) > len(m.Gain) && len(alive) > 1 && !slices.Contains(m.Lose, id) {
					list = append(list, rangeGain{Span: span, To: id, From: slices.Concat(alive[:i], alive[i+1:])})
				}
			}
		}
	}
	return list, nil
}

// id returns the plan's ID, which consists of the epoch, the encoded changes and a checksum of the
// plan's inputs. Any node can rebuild the plan from its ID, and so commit it.
func (p *Plan) id() (string, error) {
	t := p.topology
	// In a large cluster, some node is likely to restart before the operator commits the plan.
	withoutIncarnations := func(list []core.Member) []core.Member {
		list = slices.Clone(list)
		for i := range list {
			list[i].Incarnation = 0
		}
		return list
	}
	b, err := json.Marshal([]any{t.ClusterID, t.Replicas, t.VNodes, withoutIncarnations(t.Members),
		withoutIncarnations(t.Joining), withoutIncarnations(p.next), p.dead})
	if err != nil {
		return "", fmt.Errorf("plan: %w", err)
	}
	var all []string
	for _, c := range p.changes {
		all = append(all, c.encode())
	}
	return fmt.Sprintf("%d-%s-%08x", p.Epoch, strings.Join(all, ","), crc32.Checksum(b, castagnoli)), nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// planFromID rebuilds the plan with the given ID. It fails if the topology or the set of dead nodes
// has changed since the plan was made.
func planFromID(t *core.Topology, id string, down func(node uint64) bool) (*Plan, error) {
	bad := func(why string) error { return fmt.Errorf("commit: invalid plan ID %q: %s", id, why) }
	epoch, rest, ok := strings.Cut(id, "-")
	e, err := strconv.ParseUint(epoch, 10, 64)
	list, _, hasHash := strings.CutLast(rest, "-")
	if !ok || err != nil || !hasHash {
		return nil, bad("want EPOCH-CHANGES-HASH")
	}
	var changes []Change
	for s := range strings.SplitSeq(list, ",") {
		c, err := decodeChange(s)
		if err != nil {
			return nil, bad(err.Error())
		}
		changes = append(changes, c)
	}
	if e != t.Epoch {
		return nil, fmt.Errorf("commit: plan %s was made for epoch %d, but the cluster is at epoch %d; plan again", id, e, t.Epoch)
	}
	p, err := NewPlan(t, changes, down)
	if err != nil {
		return nil, err
	}
	if p.ID != id {
		return nil, fmt.Errorf("commit: the membership changed, or a node went down or came up, after plan %s was made; plan again", id)
	}
	return p, nil
}

// measure records the size of the plan and summarizes it. bytes[i] is the size of the keys and
// values in p.gains[i]. The seconds result estimates the duration if each node receives rate bytes
// per second.
func (p *Plan) measure(bytes []int64, rate int64) (moves []plannedMove, total int64, seconds float64) {
	perNode := map[uint64]int64{}
	for i, g := range p.gains {
		from, to := nameOf(p.topology, g.From[0]), nameOf(p.topology, g.To)
		k := slices.IndexFunc(moves, func(m plannedMove) bool { return m.From == from && m.To == to })
		if k < 0 {
			k = len(moves)
			moves = append(moves, plannedMove{From: from, To: to})
		}
		moves[k].Ranges++
		moves[k].Bytes += bytes[i]
		total += bytes[i]
		perNode[g.To] += bytes[i]
	}
	slices.SortFunc(moves, func(a, b plannedMove) int {
		if c := strings.Compare(a.To, b.To); c != 0 {
			return c
		}
		return strings.Compare(a.From, b.From)
	})
	for _, n := range perNode {
		seconds = max(seconds, float64(n)/float64(rate))
	}
	p.bytes = total
	return moves, total, seconds
}

// Commit returns the topology that starts the change. If the given driver is not a member after the
// change, the first of the new members drives it instead.
func (p *Plan) Commit(driver uint64) *core.Topology {
	next := *p.topology
	next.Epoch++
	if !hasMember(p.next, driver) {
		driver = p.next[0].ID
	}
	c := &core.Change{ID: p.ID, Driver: driver, Stage: stages[0], StageEpoch: next.Epoch, Next: p.next, Replicas: p.replicas, Dead: p.dead, Bytes: p.bytes}
	for _, change := range p.changes {
		c.Descriptions = append(c.Descriptions, change.String())
	}
	next.Change = c
	return &next
}

// planSizeCache remembers the sizes of the plans that this node made for the latest epoch, so that
// a commit need not measure them again. Plans for older epochs cannot be committed.
type planSizeCache struct {
	epoch uint64
	bytes map[string]int64 // by plan ID
}

// maxCachedPlans limits the size of a planSizeCache. A commit measures an evicted plan again.
const maxCachedPlans = 64

func (p *planSizeCache) add(plan *Plan, bytes int64) {
	switch {
	case plan.Epoch < p.epoch:
		return
	case plan.Epoch > p.epoch || len(p.bytes) >= maxCachedPlans:
		*p = planSizeCache{plan.Epoch, map[string]int64{}}
	}
	p.bytes[plan.ID] = bytes
}
