package replica

import (
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// batch is a set of store operations that are applied atomically.
type batch struct {
	ops           []core.Op
	sizeDelta     int64
	bufs          []*[]byte // buffers from bufPool that ops refer to
	digestChanges []digestChange
	changedKeys   [][]byte  // for Options.OnChange
	unsynced      []*stripe // the locked stripes whose replies must wait for the next sync
	change        change    // the latest argument of writer.add
}

// batchPool holds batches for reuse. Batches with room for more than maxPooledOps operations are
// not reused.
var batchPool = sync.Pool{New: func() any { return new(batch) }}

const maxPooledOps = register.MaxDecisions

// bufPool holds buffers for encoding store values. The store does not retain them. Buffers larger
// than maxPooledBuf are not reused.
var bufPool = sync.Pool{New: func() any { return new([]byte) }}

const maxPooledBuf = 8 * core.MaxInlineBytes

func newBatch() *batch { return batchPool.Get().(*batch) }

// release returns c and its buffers to their pools.
func (c *batch) release() {
	for _, b := range c.bufs {
		if cap(*b) <= maxPooledBuf {
			bufPool.Put(b)
		}
	}
	if cap(c.ops) <= maxPooledOps {
		clear(c.ops)
		clear(c.bufs)
		clear(c.changedKeys)
		*c = batch{
			ops: c.ops[:0], bufs: c.bufs[:0], digestChanges: c.digestChanges[:0], changedKeys: c.changedKeys[:0], unsynced: c.unsynced[:0],
			change: change{lengths: c.change.lengths},
		}
		batchPool.Put(c)
	}
}

// applyDerived writes and releases a batch that changes no record and no register.
func (c *batch) applyDerived(s core.Store) error {
	defer c.release()
	if len(c.ops) == 0 {
		return nil
	}
	return s.Apply(c.ops, core.SyncLater)
}

// put adds a write of value, a buffer from bufPool. The batch takes ownership of the buffer.
func (c *batch) put(key []byte, value *[]byte) {
	c.bufs = append(c.bufs, value)
	c.ops = append(c.ops, core.Op{Key: key, Value: *value})
}

// markInline adds the empty entry of an inline register.
func (c *batch) markInline(key []byte) {
	c.ops = append(c.ops, core.Op{Key: registerKey(key), Value: []byte{}})
}

// putSeparate adds the entry of a register that is separate. The zero state deletes the entry.
func (c *batch) putSeparate(key []byte, s *register.State) {
	if s.Promised.Zero() {
		c.ops = append(c.ops, core.Op{Key: registerKey(key), Delete: true})
		return
	}
	b := bufPool.Get().(*[]byte)
	*b = register.AppendState((*b)[:0], s)
	c.put(registerKey(key), b)
}
