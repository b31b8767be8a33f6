package client

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// Overview of reaching the nodes
//
// Behind a forwarded port, an advertised address may refuse connections, drop packets or lead to an
// unrelated process. Any node can coordinate any request, so the endpoints stand in:
//
//  1. A request that has no healthy, connected member among its candidates also tries the
//     endpoints. They are ordinary candidates, so a write keeps its identity.
//  2. Open tries a few advertised addresses. If none answers, the client is indirect. An address
//     then counts as unreached until it has sent the ring of the client's cluster. It gets no
//     requests before that, so no caller waits for it.
//  3. The client keeps connecting to unreached addresses in the background, and uses each one as
//     soon as it answers.

// Open tries sampledMembers addresses for up to sampleWait. A later answer still counts.
const sampledMembers, sampleWait = 3, 200 * time.Millisecond

// identity is the server behind an address, according to its latest ring.
type identity struct{ clusterID, name string }

// The ranks of a node, in order of preference.
const (
	rankHealthy = iota
	rankSuspect
	rankDown
	rankUnreached
)

func (n *node) rank() int {
	switch {
	case n.isUnreached():
		return rankUnreached
	case n.state.Load() == stateDown:
		return rankDown
	case n.suspect.Load():
		return rankSuspect
	}
	return rankHealthy
}

func byRank(a, b *node) int { return a.rank() - b.rank() }

// isServing reports whether the node is healthy and has an open session.
func (n *node) isServing() bool { return n.state.Load() == stateUp && !n.suspect.Load() }

func (n *node) isUnreached() bool {
	if !n.client.indirect.Load() {
		return false
	}
	_, ok := n.reportedName()
	return !ok
}

// reportedName returns the name that the server at n.addr has given. ok is false unless a node of
// the client's cluster has answered there.
func (n *node) reportedName() (name string, ok bool) {
	if id := n.identity.Load(); id != nil && id.clusterID == n.client.ClusterID() {
		return id.name, true
	}
	return "", false
}

// identify returns nil if a node of the client's cluster answers at n.addr.
func (n *node) identify(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	_, err := n.fetchRing(ctx, n.client.view.Load().epoch)
	return err
}

// identifyResult is the result of node.identify.
type identifyResult struct {
	node *node
	err  error
}

// identifyAll identifies nodes in the background. The caller need not receive the results.
func (c *Client) identifyAll(nodes []*node) <-chan identifyResult {
	results := make(chan identifyResult, len(nodes))
	for _, n := range nodes {
		c.spawn(func() { results <- identifyResult{n, n.identify(c.ctx)} })
	}
	return results
}

// reachesMembers reports whether the advertised addresses seem to work. source has sent the ring,
// and says nothing about the other addresses.
func (c *Client) reachesMembers(ctx context.Context, source *node) bool {
	sample := slices.DeleteFunc(slices.Clone(c.view.Load().nodes), func(n *node) bool { return n == source })
	slices.SortFunc(sample, func(a, b *node) int { return cmp.Compare(a.preference, b.preference) })
	sample = sample[:min(len(sample), sampledMembers)]
	ctx, cancel := context.WithTimeout(ctx, sampleWait)
	defer cancel()
	results := c.identifyAll(sample)
	for range sample {
		select {
		case r := <-results:
			if r.err == nil {
				return true
			}
		case <-ctx.Done():
			return false
		}
	}
	return len(sample) == 0
}

// withEndpoints appends the endpoints that nodes lacks.
func (v *view) withEndpoints(nodes []*node) []*node {
	for _, n := range v.endpoints {
		if !slices.Contains(nodes, n) {
			nodes = append(nodes, n)
		}
	}
	return nodes
}
