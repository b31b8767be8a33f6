package resp

import (
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/admission"
	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
)

// replyMemory accounts for a reply that is collected in parts. It is safe for concurrent use.
type replyMemory struct {
	mu     sync.Mutex
	memory admission.Reservation
	bytes  int
}

// newReplyMemory returns an empty replyMemory. The caller must release it.
func (c *conn) newReplyMemory() *replyMemory {
	return &replyMemory{memory: c.server.opts.Memory.Reservation()}
}

// add accounts for one part. It returns an error if the reply would be too large, or if the node
// has no memory for it.
func (m *replyMemory) add(part command.Reply) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch total := m.bytes + part.Size(); {
	case total > command.MaxReplyBytes:
		return command.ErrReplyTooLarge
	case !m.memory.TryGrow(total):
		return command.Error("TRYAGAIN the node has no memory for the reply")
	default:
		m.bytes = total
		return nil
	}
}

func (m *replyMemory) release() { m.memory.Release() }
