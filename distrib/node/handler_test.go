package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// TestHintsRejectedWhileLeaving checks that a node that could not hand hints off later rejects
// them, so that the coordinator tries another fallback.
func TestHintsRejectedWhileLeaving(t *testing.T) {
	h := &handler{canAcceptWrites: func() error { return core.ErrRefused }}
	_, err := h.Put(t.Context(), &core.PutRequest{Key: []byte("k"), HintFor: 2})
	require.ErrorIs(t, err, core.ErrRefused)
	err = nil
	h.StartMerge(&core.MergeRequest{Key: []byte("k"), HintFor: 2}, func(e error) { err = e })
	require.ErrorIs(t, err, core.ErrRefused)
}
