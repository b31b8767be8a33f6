package node

import (
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestExportFindsSloppyWrites stores writes as a fallback's acknowledgement leaves them: on one
// replica, or only in a hint.
func TestExportFindsSloppyWrites(t *testing.T) {
	t.Parallel()
	testenv.Slow(t)
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	c.awaitGossip() // an export skips the nodes that are down
	n1 := c.nodes["n1"].server
	export := func() (keys int) {
		q := &api.ExportRequest{ClusterId: c.nodes["n1"].ClusterID(), From: make([]byte, 16), Last: math.MaxUint64}
		for len(q.From) > 0 {
			r, err := n1.Backup.Export(t.Context(), q)
			require.NoError(t, err)
			keys, q.From, q.After = keys+len(r.Records), r.Next, r.After
		}
		return keys
	}
	record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 9}, Counter: 1}, Value: distrib.Value{Data: []byte("v")}}}
	for _, n := range c.nodes {
		c.eventually("no repair is pending", func() bool { return n.server.Dirty.Count() == 0 })
	}
	for _, n := range c.nodes {
		n.server.StopBackground() // no repair copies the writes, and only Prepare delivers hints
	}
	for name, n := range c.nodes {
		for i := range 10 {
			_, err := n.server.Data.Merge(fmt.Appendf(nil, "%s-%d", name, i), record, core.SyncNow)
			require.NoError(t, err)
		}
	}
	require.Equal(t, 30, export())

	c.stop("n3")
	for _, target := range []uint64{2, 3} {
		_, err := n1.Hints.Merge(&core.MergeRequest{Key: []byte("hinted"), Record: record, HintFor: target})
		require.NoError(t, err)
	}
	require.Equal(t, 20, export())
	prepared, err := n1.Backup.Prepare(t.Context(), &api.PrepareRequest{})
	require.NoError(t, err)
	require.Equal(t, []string{"n3"}, prepared.Unavailable)
	require.Equal(t, 21, export())
}

// TestImportRejectsBadRecords sends records that a replica could store but not read back.
func TestImportRejectsBadRecords(t *testing.T) {
	t.Parallel()
	ctx, c := t.Context(), newTestCluster(t, 1)
	c.awaitRegisters()
	service, key := &c.nodes["n1"].server.Backup, []byte("k")
	var id uint64
	send := func(key []byte, siblings ...*api.BackupSibling) codes.Code {
		_, err := service.Import(ctx, &api.ImportRequest{BackupId: "b", RestoreId: id, Records: []*api.BackupRecord{{Key: key, Siblings: siblings}}})
		return status.Code(err)
	}
	valid := &api.BackupSibling{Number: 1}
	require.Equal(t, codes.Unavailable, send(key, valid), "no restore has begun")
	c.eventually("the restore begins", func() bool {
		r, err := service.BeginRestore(ctx, &api.BeginRestoreRequest{BackupId: "b"})
		id = r.GetRestoreId()
		return err == nil
	})
	_, err := service.AdvanceRestore(ctx, &api.AdvanceRestoreRequest{BackupId: "b", RestoreId: id - 1, Shards: []uint32{0}})
	require.Equal(t, codes.FailedPrecondition, status.Code(err), "a cancelled restore of the same backup")
	require.Equal(t, codes.InvalidArgument, send(nil, valid))
	require.Equal(t, codes.InvalidArgument, send(key, valid, valid))
	for _, s := range []*api.BackupSibling{
		{}, {Number: 1, Deleted: true, Value: key}, {Number: 1, OpId: key}, {Number: 1, Value: make([]byte, distrib.MaxValueBytes+1)},
	} {
		require.Equal(t, codes.InvalidArgument, send(key, s))
	}
	require.Equal(t, codes.OK, send(key, valid))
	c.eventually("the restore ends", func() bool {
		_, err := service.AdvanceRestore(ctx, &api.AdvanceRestoreRequest{BackupId: "b", RestoreId: id, Done: true})
		return err == nil
	})
	require.Len(t, c.get("n1", "k").Siblings, 1)
	require.Equal(t, codes.Unavailable, send(key, valid), "the restore is done")
}
