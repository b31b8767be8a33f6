package client

import (
	"fmt"
	"strings"

	"github.com/cambiumdb/cambium/distrib/api"
)

// Consistency selects how many of a key's N replicas must respond to an operation.
type Consistency uint8

const (
	// Quorum waits for a majority of N nodes. It is the default.
	Quorum Consistency = iota
	// One waits for one node.
	One
	// All waits for N nodes.
	All
	// Linearizable puts the operations on a key into a single order that all clients observe. It
	// needs a majority of the key's replicas. It also sees every earlier write at Quorum that
	// counted no fallback.
	Linearizable
)

var consistencies = []struct {
	name string
	wire api.Consistency
}{{"quorum", api.Consistency_QUORUM}, {"one", api.Consistency_ONE}, {"all", api.Consistency_ALL}, {"linearizable", api.Consistency_LINEARIZABLE}}

// String returns the lower-case name of c, which ParseConsistency accepts.
func (c Consistency) String() string { return consistencies[c].name }

// ParseConsistency parses "one", "quorum", "all" or "linearizable", ignoring case.
func ParseConsistency(s string) (Consistency, error) {
	for i, c := range consistencies {
		if strings.EqualFold(s, c.name) {
			return Consistency(i), nil
		}
	}
	return 0, fmt.Errorf("consistency %q: want one, quorum, all or linearizable", s)
}

// Level is the consistency level of an operation: how many nodes must respond, and which nodes
// count. The zero value is a sloppy quorum.
type Level struct {
	// Consistency selects the number of nodes by name.
	Consistency Consistency
	// Nodes, if not zero, overrides Consistency with an explicit R or W between 1 and N. It must
	// be zero with Linearizable.
	Nodes int
	// Strict counts only the key's replicas. Otherwise the next healthy nodes on the ring act as
	// fallbacks for unreachable replicas. That improves availability, but a read quorum and a
	// write quorum may then fail to overlap.
	Strict bool
}

// toProto converts l. It returns nil for the zero Level, which is also the default on the wire.
func (l Level) toProto() *api.Level {
	if l == (Level{}) {
		return nil
	}
	return &api.Level{Consistency: consistencies[l.Consistency].wire, Nodes: uint32(l.Nodes), Strict: l.Strict}
}

func (l Level) check() error {
	if l.Nodes > 0 && l.Consistency == Linearizable {
		return fmt.Errorf("level: a node count (%d) cannot be combined with linearizable, which always uses a majority of the key's replicas", l.Nodes)
	}
	if l.Nodes < 0 {
		return fmt.Errorf("level: node count %d is negative; use 1 to N, or 0 to derive it from the consistency", l.Nodes)
	}
	if int(l.Consistency) >= len(consistencies) {
		return fmt.Errorf("level: consistency %d, want one, quorum, all or linearizable", l.Consistency)
	}
	return nil
}
