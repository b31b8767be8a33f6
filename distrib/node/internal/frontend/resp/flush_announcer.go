package resp

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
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
	// Silent lists the nodes that have answered neither directly nor through a relay. The receiver
	// estimates their part of Answer.Unaware from the last requests that they have sent it.
	Silent []uint64
}

// Answer is the reply to an Announcement, from one node or merged from several.
type Answer struct {
	Nodes []uint64          // the nodes that have applied the announcement
	Clock distrib.Timestamp // the latest of their hybrid clocks
	// Unaware is an upper bound on the timestamps of the updates that those nodes, or the silent
	// ones, have made before they received an announcement of the flush.
	Unaware distrib.Timestamp
}

// Cluster is a node's connection to the other nodes.
type Cluster interface {
	// Nodes returns the IDs of this node and of all others.
	Nodes() (self uint64, others []uint64)
	// Send calls Announcer.Receive on another node. After an error, the answer is the zero value.
	Send(ctx context.Context, to uint64, q Announcement) (Answer, error)
	// Tick returns a timestamp above those of all linearizable writes that this node has proposed.
	Tick() distrib.Timestamp
	// Time returns the node's wall clock.
	Time() *clockoffset.Monitor
	// LastRequest returns when this node last received a request for its replicas from another
	// node, or the zero time.
	LastRequest(from uint64) time.Time
	// Ring returns the current placement of keys.
	Ring() *ring.Ring
}

// Announcer exchanges the announcements of flushes with the other nodes; see flush.go.
type Announcer struct {
	Cluster Cluster
	Table   *FlushTable
}

// Receive applies an announcement to the table, and relays it.
func (a Announcer) Receive(ctx context.Context, q Announcement) (Answer, error) {
	unaware, err := a.Table.apply(ctx, q)
	if err != nil {
		return Answer{}, err
	}
	self, others := a.Cluster.Nodes()
	own := Answer{Nodes: []uint64{self}}
	own.Unaware = max(ignoreWrongClock(unaware.timestamp, a.Cluster.Time().Wall()), a.fastestClockAt(unaware.inDoubtAt))
	for _, id := range q.Silent {
		own.Unaware = max(own.Unaware, a.fastestClockAt(a.Cluster.LastRequest(id)))
	}
	// Each target takes a goroutine, so the topology must bound their number.
	targets := slices.DeleteFunc(others, func(id uint64) bool { return !slices.Contains(q.RelayTo, id) })
	q.RelayTo = nil
	answer := a.broadcast(ctx, q, targets)
	own.Clock = max(a.Cluster.Tick(), own.Unaware)
	answer.merge(own)
	return answer, nil
}

// announce sends q to all nodes but the silent ones. The nodes that answer relay it to those that
// do not. announce also returns the nodes that have not answered either way.
func (a Announcer) announce(ctx context.Context, q Announcement) (_ Answer, silent []uint64) {
	self, others := a.Cluster.Nodes()
	nodes := without(append(others, self), q.Silent)
	answer := a.broadcast(ctx, q, nodes)
	if q.RelayTo = without(nodes, answer.Nodes); len(q.RelayTo) > 0 {
		answer.merge(a.broadcast(ctx, q, without(answer.Nodes, []uint64{self})))
	}
	return answer, without(nodes, answer.Nodes)
}

// end announces that a flush has ended. It returns an upper bound on the timestamps of the updates
// that have missed its announcements. isKnown is false if too few nodes have answered to establish
// a bound.
func (a Announcer) end(q Announcement) (unaware distrib.Timestamp, isKnown bool) {
	q.Ended = true
	answer, silent := a.announce(context.Background(), q)
	if len(silent) == 0 {
		return answer.Unaware, true
	}
	// An update by a silent node has sent a request to a node that answers, unless silent nodes are
	// a majority of the key's replicas.
	q.Silent = silent
	answer, alsoSilent := a.announce(context.Background(), q)
	hasSilentMajority := func(s ring.Segment) bool { return 2*len(without(s.Nodes, silent)) < len(s.Nodes) }
	return answer.Unaware, len(alsoSilent) == 0 && !slices.ContainsFunc(a.Cluster.Ring().Segments(), hasSilentMajority)
}

func without(nodes, excluded []uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(nodes), func(id uint64) bool { return slices.Contains(excluded, id) })
}

// broadcast sends q to nodes, and merges their answers. It assumes that a node without a usable
// answer has the fastest tolerated clock.
func (a Announcer) broadcast(ctx context.Context, q Announcement, nodes []uint64) (all Answer) {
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
	now := a.Cluster.Time().Wall()
	for i, answer := range answers {
		if errs[i] != nil || service.IsFromWrongClock(answer.Clock, now.UnixMilli()) {
			answer.Clock = a.fastestClockAt(time.Now())
		}
		answer.Unaware = ignoreWrongClock(answer.Unaware, now)
		all.merge(answer)
	}
	return all
}

func (a *Answer) merge(other Answer) {
	a.Nodes = append(a.Nodes, other.Nodes...)
	a.Clock = max(a.Clock, other.Clock)
	a.Unaware = max(a.Unaware, other.Unaware)
}

// fastestClockAt returns the reading of the fastest tolerated clock at t, or 0 if t is zero.
func (a Announcer) fastestClockAt(t time.Time) distrib.Timestamp {
	if t.IsZero() {
		return 0
	}
	clock := a.Cluster.Time()
	return distrib.TimestampOf(clock.Wall().Add(clock.MaxOffset() - time.Since(t)))
}

// slowestClock returns a time that the clocks of all nodes have reached.
func (a Announcer) slowestClock() time.Time {
	clock := a.Cluster.Time()
	if _, others := a.Cluster.Nodes(); len(others) == 0 {
		return clock.Wall()
	}
	return clock.Wall().Add(-clock.MaxOffset())
}
