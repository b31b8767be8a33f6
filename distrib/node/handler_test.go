package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// TestKeepsNothing: a node from which nobody would take them keeps no hints, so who asked it to looks for another.
func TestHintsRejectedWhileLeaving(t *testing.T) {
	h := &handler{canAcceptWrites: func() error { return core.ErrRefused }}
	_, err := h.Put(t.Context(), &core.PutRequest{Key: []byte("k"), HintFor: 2})
	require.ErrorIs(t, err, core.ErrRefused)
	err = nil
	h.StartMerge(&core.MergeRequest{Key: []byte("k"), HintFor: 2}, func(e error) { err = e })
	require.ErrorIs(t, err, core.ErrRefused)
}
