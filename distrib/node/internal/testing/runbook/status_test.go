package runbook

import (
	"encoding/json"
	"fmt"

	"github.com/stretchr/testify/require"
)

// status holds the fields of kvctl cluster status -o json that the tests use.
type status struct {
	Ring struct {
		Epoch   uint64
		Members []struct{ Name, Addr string }
	}
	Members []struct {
		Name, State, Reason string
		Epoch               uint64
	}
	Metadata string
	Change   *struct{ ID, Stage string }
}

// status returns the node's view of the cluster.
func (n *node) status() (s status) {
	n.c.t.Helper()
	require.NoError(n.c.t, json.Unmarshal([]byte(n.kvctl("cluster", "status", "-o", "json")), &s))
	return s
}

// members returns the names of the nodes in the ring.
func (s status) members() (names []string) {
	for _, m := range s.Ring.Members {
		names = append(names, m.Name)
	}
	return names
}

// waitState waits until every other running node reports n as "up" or "down".
func (n *node) waitState(state string) {
	n.c.t.Helper()
	for _, observer := range n.c.running() {
		if observer == n {
			continue
		}
		n.c.eventually(fmt.Sprintf("%s reports %s as %s", observer.name, n.name, state), func() error {
			s := observer.status()
			for _, m := range s.Members {
				if m.Name == n.name && m.State == state {
					return nil
				}
			}
			return fmt.Errorf("the members are %v", s.Members)
		})
	}
}

// waitChange waits until no running node reports a topology change, and all reach the metadata.
func (c *cluster) waitChange() {
	c.t.Helper()
	c.eventually("the topology change has finished", func() error {
		for _, n := range c.running() {
			if s := n.status(); s.Change != nil || s.Metadata != "reachable" {
				return fmt.Errorf("%s reports change %v and metadata %q", n.name, s.Change, s.Metadata)
			}
		}
		return nil
	})
}
