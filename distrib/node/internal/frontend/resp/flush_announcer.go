package resp

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

// announceTimeout limits one broadcast. It allows for the updates in flight.
const announceTimeout = 2500 * time.Millisecond

// Announcement describes a flush in progress to a node.
type Announcement struct {
	ID         uint64 // random
	Namespaces []string
	Cutoff     service.Cutoff // 0 before step 5
	Ended      bool
	// RelayTo lists the nodes to which the receiver must pass the announcement on.
	RelayTo []uint64
}

// Answer is the reply to an Announcement, from one node or merged from several.
type Answer struct {
	Clock distrib.Timestamp // the latest of the nodes' hybrid clocks
}

// Cluster is a node's connection to the other nodes.
type Cluster interface {
	// CanAnnounce reports whether the cluster version allows announcements to all nodes.
	CanAnnounce() bool
	// Nodes returns the IDs of this node and of all others.
	Nodes() (self uint64, others []uint64)
	// Send calls Announcer.Receive on another node.
	Send(ctx context.Context, to uint64, q Announcement) (Answer, error)
	// Tick returns a timestamp above those of all linearizable writes that this node has proposed.
	Tick() distrib.Timestamp
	// Time returns the node's wall clock.
	Time() *clockoffset.Monitor
}

// Announcer exchanges the announcements of flushes with the other nodes; see flush.go.
type Announcer struct {
	Cluster Cluster
	Table   *FlushTable
}

// Receive applies an announcement to the table, and relays it.
func (a Announcer) Receive(ctx context.Context, q Announcement) (Answer, error) {
	if err := a.Table.apply(ctx, q); err != nil {
		return Answer{}, err
	}
	_, others := a.Cluster.Nodes()
	// Each target takes a goroutine, so the topology must bound their number.
	targets := slices.DeleteFunc(others, func(id uint64) bool { return !slices.Contains(q.RelayTo, id) })
	q.RelayTo = nil
	answer, _ := a.broadcast(ctx, q, targets)
	answer.Clock = max(answer.Clock, a.Cluster.Tick())
	return answer, nil
}

// announce sends q to all nodes. The nodes that answer relay it to those that do not.
func (a Announcer) announce(ctx context.Context, q Announcement) Answer {
	self, others := a.Cluster.Nodes()
	answer, missed := a.broadcast(ctx, q, append(others, self))
	if len(missed) == 0 {
		return answer
	}
	q.RelayTo = missed
	relayed, _ := a.broadcast(ctx, q, slices.DeleteFunc(others, func(id uint64) bool { return slices.Contains(missed, id) }))
	answer.merge(relayed)
	return answer
}

// broadcast sends q to nodes, and merges their answers. It assumes that a node without a usable
// answer has the fastest tolerated clock.
func (a Announcer) broadcast(ctx context.Context, q Announcement, nodes []uint64) (all Answer, missed []uint64) {
	ctx, cancel := context.WithTimeout(ctx, announceTimeout)
	defer cancel()
	self, _ := a.Cluster.Nodes()
	answers, errs := make([]Answer, len(nodes)), make([]error, len(nodes))
	var sending sync.WaitGroup
	for i, id := range nodes {
		if id == self {
			sending.Go(func() { answers[i], errs[i] = a.Receive(ctx, q) })
		} else {
			sending.Go(func() { answers[i], errs[i] = a.Cluster.Send(ctx, id, q) })
		}
	}
	sending.Wait()
	clock := a.Cluster.Time()
	for i, answer := range answers {
		if errs[i] != nil {
			missed = append(missed, nodes[i])
		}
		if errs[i] != nil || service.IsFromWrongClock(answer.Clock, clock.Wall().UnixMilli()) {
			answer.Clock = distrib.TimestampOf(clock.Wall().Add(clock.MaxOffset()))
		}
		all.merge(answer)
	}
	return all, missed
}

func (a *Answer) merge(other Answer) {
	a.Clock = max(a.Clock, other.Clock)
}

// slowestClock returns a time that the clocks of all nodes have reached.
func (a Announcer) slowestClock() time.Time {
	clock := a.Cluster.Time()
	if _, others := a.Cluster.Nodes(); len(others) == 0 {
		return clock.Wall()
	}
	return clock.Wall().Add(-clock.MaxOffset())
}
