package console

import (
	"context"
	"encoding/json"
	"math"
	"net/http"

	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// ringSamples is the number of evenly spaced tokens whose owners the page draws. A large cluster
// has far more ranges than a screen has pixels.
const ringSamples = 720

// ringPicture shows the placement of keys, before and after a change if there is one.
type ringPicture struct {
	Epoch   uint64       `json:"epoch"`
	Nodes   []ringNode   `json:"nodes"`
	Samples []ringSample `json:"samples"`
}

// ringNode has the exact fractions of all keys of which a node is a replica.
type ringNode struct {
	Name   string  `json:"name"`
	Before float64 `json:"before"`
	After  float64 `json:"after"`
}

// ringSample has the owners of one token, as indexes into ringPicture.Nodes.
type ringSample struct {
	Owners []int `json:"owners"`          // the replicas before the change
	Gains  []int `json:"gains,omitempty"` // the nodes that become replicas
}

// pictureOf draws v, whose nodes must all be in t.
func pictureOf(t *core.Topology, v *ring.View) *ringPicture {
	p, index := &ringPicture{Epoch: v.Epoch()}, map[uint64]int{}
	for i, m := range nodesOf(t) {
		p.Nodes, index[m.ID] = append(p.Nodes, ringNode{Name: m.Name}), i
	}
	for _, s := range v.Segments() {
		share := float64(s.Last.Hi-s.First.Hi) / math.MaxUint64
		for _, r := range v.Replicas(s.First) {
			n := &p.Nodes[index[r.Node]]
			if r.Configs&ring.Outgoing != 0 {
				n.Before += share
			}
			if r.Configs&ring.Incoming != 0 || v.Steady() {
				n.After += share
			}
		}
	}
	p.Samples = make([]ringSample, ringSamples)
	for i := range p.Samples {
		s := &p.Samples[i]
		for _, r := range v.Replicas(ring.Token{Hi: uint64(i) * (math.MaxUint64 / ringSamples)}) {
			if r.Configs&ring.Outgoing != 0 {
				s.Owners = append(s.Owners, index[r.Node])
			} else {
				s.Gains = append(s.Gains, index[r.Node])
			}
		}
	}
	return p
}

// placement returns a topology and the placement of the same epoch. The node adopts a placement
// just before its topology, so placement builds one if they differ.
func (c *Console) placement() (*core.Topology, *ring.View, error) {
	t, v := c.node.Topology(), c.node.Placement()
	if v.Epoch() == t.Epoch {
		return t, v, nil
	}
	v, err := topology.ViewOf(t)
	return t, v, err
}

func (c *Console) getRing(*http.Request) (any, error) {
	return c.ring.get(func(context.Context) (*ringPicture, error) {
		t, v, err := c.placement()
		if err != nil {
			return nil, err
		}
		return pictureOf(t, v), nil
	})
}

// planReport is the result of kvctl cluster plan, with a picture of the ranges that would move.
type planReport struct {
	Plan json.RawMessage `json:"plan"` // an api.PlanResponse
	Ring *ringPicture    `json:"ring"`
}

// postPlan plans one change, without starting it.
func (c *Console) postPlan(r *http.Request) (any, error) {
	if !callerOf(r).CanAdminister() {
		return nil, denied(r, "plan a change: it needs the role admin")
	}
	var change api.Change
	if err := decode(r, &change); err != nil {
		return nil, err
	}
	if !c.planning.TryLock() {
		return nil, errBusy
	}
	defer c.planning.Unlock()
	plan, err := c.node.Plan(r, &api.PlanRequest{Changes: []*api.Change{&change}})
	if err != nil {
		return nil, conflict(status.Convert(err).Message())
	}
	var report planReport
	if report.Ring, err = c.pictureOfChange(&change); err != nil {
		return nil, conflict(err.Error())
	}
	report.Plan, err = protoJSON(plan)
	return report, err
}

func (c *Console) pictureOfChange(change *api.Change) (*ringPicture, error) {
	plan, err := topology.NewPlan(c.node.Topology(), []topology.Change{{
		Kind: topology.Kind(change.Kind), Node: change.Node, Replacement: change.Replacement, Weight: change.Weight, Replicas: int(change.Replicas),
	}}, c.node.Down)
	if err != nil {
		return nil, err
	}
	t := plan.Commit(c.node.ID()) // only computes the topology
	v, err := topology.ViewOf(t)
	if err != nil {
		return nil, err
	}
	return pictureOf(t, v), nil
}
