package replica

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
)

// openAttempt returns the attempt of a transaction whose intent or commit record v has, or zero.
func openAttempt(key []byte, v *register.Value) distrib.OpID {
	if v.Intent != nil {
		return v.Intent.Attempt
	}
	if core.IsSlot(key) {
		for _, s := range v.Record {
			if !s.Value.Deleted {
				return s.Op
			}
		}
	}
	return distrib.OpID{}
}

// ScanOpen calls visit for each register with an intent, and for each slot with a commit record.
// intent is nil for a slot. The registers are as this node has accepted them, so they may be stale.
// ScanOpen skips damaged ranges, and holds no lock during visit.
func (x *DeadlineIndex) ScanOpen(visit func(key []byte, attempt distrib.OpID, intent *register.Intent)) error {
	return x.scanDue(core.RegisterPrefix(), queueOpen, 0, func(page []dueKey) error {
		for _, k := range page {
			current, err := x.checkDue(core.RegisterPrefix(), &k)
			if err != nil && !errors.Is(err, core.ErrDamaged) {
				return fmt.Errorf("list open transactions: %w", err)
			}
			if current && !x.store.isOrphan(k.key) {
				visit(k.key, openAttempt(k.key, &k.register.Value), k.register.Value.Intent)
			}
		}
		return nil
	})
}
