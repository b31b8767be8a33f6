package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// ErrWrongType means that a key holds a collection where a string was needed. It also means that
// the key of a SplitCounter or of one of its shards holds a different kind of value.
// That value was not changed. The error also matches ErrInvalid.
var ErrWrongType = errors.New("wrong type")

// checkStrings returns ErrWrongType if any sibling is a collection. op names the operation.
func (i *Item) checkStrings(op string) error {
	for _, s := range i.Siblings {
		if s.Value.Type != distrib.TypeString {
			return invalid(op, i.Key, fmt.Errorf("%w: it holds a %s, not a string", ErrWrongType, s.Value.Type))
		}
	}
	return nil
}

// checkType returns an error unless the nodes support t. The client cannot leave that to them,
// because a node of release 0.2.0 would ignore the type and store a string.
func (c *Client) checkType(ctx context.Context, t distrib.Type) error {
	if t == distrib.TypeString || c.hasCollections.Load() {
		return nil
	}
	// The upgrade may have been finalized since the last refresh. Without an answer, the last known
	// version applies.
	_ = c.view.Load().ringSources(0)[0].identify(ctx)
	if !c.hasCollections.Load() {
		return core.ErrCollectionsNeedUpgrade
	}
	return nil
}
