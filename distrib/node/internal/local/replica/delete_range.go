package replica

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// rangeDeletion is a DeleteRange in progress. first and last are inclusive bounds on the high 64
// bits of a token.
type rangeDeletion struct {
	first, last uint64
	done        chan struct{} // closed when the deletion ends
}

func (f *rangeDeletion) has(key []byte) bool {
	t := ring.TokenOf(key).Hi
	return f.first <= t && t <= f.last
}

// DeleteRange deletes all records and registers whose token has its high 64 bits between first and
// last, inclusive. It blocks writes to keys in the range, but not to other keys. A crash can leave
// some of them, so the caller must then repeat the call.
func (r *Replica) DeleteRange(first, last uint64) error {
	r.locks.rangeMu.Lock()
	defer r.locks.rangeMu.Unlock()
	f := &rangeDeletion{first, last, make(chan struct{})}
	r.locks.deleting.Store(f)
	defer func() {
		r.locks.deleting.Store(nil)
		close(f.done)
	}()
	// A write that overlapped the deletion could keep a record's head and lose its separately
	// stored values.
	r.locks.awaitWrites()
	if err := errors.Join(r.Digests.deleteRange(first, last), r.Versions.deleteRange(first, last)); err != nil {
		return fmt.Errorf("delete token range %016x to %016x: %w", first, last, err)
	}
	for _, prefix := range [][]byte{core.RegisterPrefix(), r.store.prefix} {
		lower, upper := core.TokenBounds(prefix, first, last)
		if err := r.store.DeleteRange(lower, upper, core.SyncLater); err != nil {
			return fmt.Errorf("delete token range %016x to %016x: %w", first, last, err)
		}
	}
	return nil
}

// AwaitWrites waits for the writes in flight. Call it before the replica regains access to entries
// that have changed without its knowledge.
func (r *Replica) AwaitWrites() { r.locks.awaitWrites() }
