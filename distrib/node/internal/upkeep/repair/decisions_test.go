package repair

import (
	"context"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// unlearnedKeys is a transport whose nodes all list the same page of keys in the first range.
type unlearnedKeys struct {
	core.Transport
	page core.Page
}

func (u unlearnedKeys) Keys(_ context.Context, _ uint64, r *core.KeysRequest) (core.Page, error) {
	if r.First > 0 {
		return core.Page{}, nil
	}
	return u.page, nil
}

// A key that fails keeps its range dirty. Only many failures stop the repair of the later keys.
func TestSpreadDecisionsPastFailures(t *testing.T) {
	const keys = 3 * maxFailedKeys
	var transport unlearnedKeys
	for i := range keys {
		transport.page.Entries = append(transport.page.Entries, core.PageEntry{Key: []byte{byte(i)}})
	}
	for _, c := range []struct{ failing, wantReads int }{
		{1, 1 + 3*(keys-1)}, // each node lists the failing key, but it is read once
		{keys, maxFailedKeys},
	} {
		n, reads := newCluster(t, 3).start(1), 0
		n.opts.Transport = transport
		n.opts.ReadDecided = func(_ context.Context, key []byte) (core.Record, error) {
			reads++
			if int(key[0]) < c.failing {
				return nil, core.ErrUnreachable
			}
			return nil, nil
		}
		require.ErrorIs(t, n.spreadDecisions(t.Context(), []uint64{1, 2, 3}, 0, math.MaxUint64, nil), core.ErrUnreachable)
		require.Equal(t, c.wantReads, reads)
	}
}
