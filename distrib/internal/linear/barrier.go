package linear

import (
	"encoding/binary"

	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// BarrierOperation returns an operation that reads a register like a get, but always runs a round
// that decides a value. Afterwards, no earlier proposal is in doubt. The operation is a status
// query for a write that never existed, which the register answers by cancelling that write.
func (c *Coordinator) BarrierOperation() register.Operation {
	op := register.Operation{Kind: register.OpStatus, Since: c.opts.HLC.Tick()}
	binary.BigEndian.PutUint64(op.ID[:], uint64(op.Since))
	binary.BigEndian.PutUint64(op.ID[8:], c.Self)
	return op
}
