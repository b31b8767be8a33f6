package replica

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// incarnationKey is the store key of the node's incarnation. "run" is its stored name.
var incarnationKey = []byte{byte(core.SpaceMeta), 'r', 'u', 'n'}

// LastIncarnation returns the incarnation recorded in s, or 0 if there is none.
func LastIncarnation(s core.Store) (uint64, error) {
	b, err := s.Get(incarnationKey)
	if errors.Is(err, core.ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read stored incarnation: %w", err)
	}
	incarnation, err := strconv.ParseUint(string(b), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("stored incarnation is %q, want a decimal number", b)
	}
	return incarnation, nil
}

// NextIncarnation durably increments the incarnation in s and returns the allocator for the new
// incarnation, which also exceeds floor. It applies ops atomically with that change.
func NextIncarnation(s core.Store, floor uint64, ops ...core.Op) (*ActorEpochs, error) {
	last, err := LastIncarnation(s)
	if err != nil {
		return nil, err
	}
	incarnation := max(last, floor) + 1
	if mutants.Enabled(mutants.ReuseActorEpochs) {
		incarnation = 1
	}
	if incarnation >= 1<<32 {
		return nil, fmt.Errorf("incarnation %d is out of range: a node can start at most %d times", incarnation, uint64(1)<<32-1)
	}
	ops = append(slices.Clip(ops), core.Op{Key: incarnationKey, Value: strconv.AppendUint(nil, incarnation, 10)})
	if err := core.SyncTwice(s, ops...); err != nil {
		return nil, fmt.Errorf("store new incarnation: %w", err)
	}
	return &ActorEpochs{incarnation: incarnation}, nil
}
