package linear

import (
	"sync"
	"time"
)

// detourLength is how long one preemption counts as evidence that its node is running.
const detourLength = 2 * time.Second

// detours records the nodes that have preempted this node's proposers although this node cannot
// reach them. Only the link to such a node has failed. This node then sends its operations through
// another owner, because its own proposers would keep competing with that node's. The zero value is
// ready for concurrent use.
type detours struct {
	until sync.Map // node ID -> time.Time
}

// begin starts or extends the detour to node.
func (d *detours) begin(node uint64, now time.Time) { d.until.Store(node, now.Add(detourLength)) }

// active reports whether operations for node should take a detour.
func (d *detours) active(node uint64, now time.Time) bool {
	until, ok := d.until.Load(node)
	return ok && now.Before(until.(time.Time))
}
