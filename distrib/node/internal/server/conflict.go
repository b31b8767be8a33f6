package server

import (
	"fmt"
	"time"
)

// A node that has lost its directory and has no join list can create a second cluster. Its former
// peers keep calling it by its name at its address. It answers those calls with AlreadyExists, so
// both sides learn of the conflict. Neither side stops, because a node cannot tell which cluster
// the operator wants to keep.

// conflictMemory is how long a conflict counts after the last call that showed it. The former peers
// call about once per tick.
const conflictMemory = 10 * tick

// conflict is evidence that two clusters have a member with the same name and address.
type conflict struct {
	detail string
	at     time.Time
}

// noteConflict records and logs a conflict.
func (p *PeerClient) noteConflict(format string, args ...any) {
	c := &conflict{fmt.Sprintf(format, args...), p.sched.Now()}
	p.conflict.Store(c)
	p.logger.Error(
		"two clusters claim the same node; if it lost its disk and created a cluster by mistake, stop it, move its directory aside and start it with --join",
		"detail", c.detail)
}

// Conflict describes a node that both this cluster and another one count as their member. It
// returns "" if this node has seen none recently.
func (p *PeerClient) Conflict() string {
	if c := p.conflict.Load(); c != nil && p.sched.Now().Sub(c.at) < conflictMemory {
		return c.detail
	}
	return ""
}
