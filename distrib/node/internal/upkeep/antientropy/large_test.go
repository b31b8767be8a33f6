package antientropy

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// overloadedOnce is a transport that rejects its first merge, and counts the reads that return a
// large record.
type overloadedOnce struct {
	nodes
	rejected   atomic.Bool
	largeReads atomic.Int64
}

func (o *overloadedOnce) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	reply, err := o.nodes.Read(ctx, to, r)
	if err == nil && (core.PageEntry{Record: reply.Record}).Bytes() > largeRecordBytes {
		o.largeReads.Add(1)
	}
	return reply, err
}

func (o *overloadedOnce) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (int, error) {
	if !o.rejected.Swap(true) {
		if n := o.largeReads.Load(); n != 1 {
			return 0, fmt.Errorf("%d large records were read before the first merge, want 1", n)
		}
		return 0, &core.OverloadedError{}
	}
	return o.nodes.Merge(ctx, to, r)
}

// TestLargeRecords checks that withheld records are repaired one at a time, and are not mistaken
// for empty ones.
func TestLargeRecords(t *testing.T) {
	ns := newNodes(t, 3)
	for i := range 8 {
		key := fmt.Appendf(nil, "k%d", i)
		put(t, ns[0], key, vclock.Clock{}, distrib.Value{Data: make([]byte, largeRecordBytes+1+i)})
		put(t, ns[1], key, vclock.Clock{}, value(i)) // a small sibling
	}
	_, err := Exchange(t.Context(), &overloadedOnce{nodes: ns}, ns.ids(), 0, maxToken, Options{})
	require.NoError(t, err)
	requireSame(t, ns)
	record, err := ns[2].Data.Read([]byte("k7"))
	require.NoError(t, err)
	require.Len(t, record, 2)
}
