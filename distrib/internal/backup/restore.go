package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/zeebo/xxh3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Restoring a backup
//
// The state of a restore is in the topology (core.Restore), so any node can continue it.
//
//  1. BeginRestore checks that the cluster is empty. A cluster that is in use notices nothing.
//  2. It publishes the restore. Nodes reject clients from that epoch on.
//  3. Once all members have that epoch, it checks again. If a client wrote in between, it withdraws
//     the restore.
//  4. It publishes the namespaces and raises the version floor, and waits for all members again.
//  5. Import merges each sibling into all of its replicas. The sibling's dot depends only on the
//     restore and on the sibling's number, so a repeated import changes nothing.
//  6. AdvanceRestore marks the restore as done, and nodes serve clients again.
//
// A context from the old cluster covers no restored or later version; see
// replica.ActorEpochs.StartFor.

// BeginRestore implements api.BackupServer.
func (s *Service) BeginRestore(ctx context.Context, q *api.BeginRestoreRequest) (*api.BeginRestoreResponse, error) {
	if err := checkBackupID(q.BackupId); err != nil {
		return nil, err
	}
	var current *core.Restore
	err := s.update(ctx, func(t *core.Topology) (_ *core.Topology, err error) {
		if current, err = unfinishedRestore(t, q.BackupId); err == nil {
			_, err = withNamespaces(t.Namespaces, q.Namespaces)
		}
		return nil, err
	})
	if err == nil && current == nil {
		err = s.checkEmpty(ctx)
	}
	if err != nil {
		return nil, err
	}
	r := &api.BeginRestoreResponse{}
	if current != nil {
		r.Resumed, r.Shards = current.Importing, current.Shards
	}
	if q.DryRun {
		return r, nil
	}
	if !r.Resumed {
		if err := s.stopClients(ctx, q.BackupId); err != nil {
			return nil, err
		}
		if err := s.allowImports(ctx, q); err != nil {
			return nil, err
		}
	}
	return r, s.awaitMembers(ctx)
}

// unfinishedRestore returns the restore in progress or nil, or an error if it is of another backup.
func unfinishedRestore(t *core.Topology, backup string) (*core.Restore, error) {
	switch err := t.Restoring(); {
	case err == nil:
		return nil, nil
	case t.Restore.Backup != backup:
		return nil, status.Errorf(codes.FailedPrecondition, "%v, or restore backup %s into another new cluster", err, backup)
	}
	return t.Restore, nil
}

// withNamespaces returns the namespaces in list together with those of a backup.
func withNamespaces(list core.Namespaces, add []*api.Namespace) (core.Namespaces, error) {
	for _, m := range add {
		promote := distrib.Promote(m.GetPromote())
		if promote == "never" { // in older backups, this policy refused linearizable operations
			promote = distrib.PromoteOnDemand
		}
		n, err := distrib.NewNamespace(m.GetName(), m.GetResolver(), promote)
		if err != nil {
			return nil, status.Error(codes.InvalidArgument, err.Error())
		}
		if list, err = list.With(core.Namespace(n)); err != nil {
			return nil, status.Errorf(codes.FailedPrecondition,
				"cannot add the backup's namespace %s (resolver %s, promote %s) to those of the cluster; restore into a new cluster",
				n.Name, n.Resolver, n.Promote)
		}
	}
	return list, nil
}

// checkEmpty returns FAILED_PRECONDITION if a replica has a record. Tombstones count, because they
// would become siblings of the restored values.
func (s *Service) checkEmpty(ctx context.Context) error {
	for from := (ring.Token{}); ; {
		page, err := s.Quorum.Export(ctx, from, math.MaxUint64, 0)
		switch restore := s.Topology().Restore; {
		case err != nil:
			return unavailable(err)
		case len(page.Keys) > 0 && restore != nil && restore.Done:
			return status.Errorf(codes.FailedPrecondition,
				"the cluster is not empty: backup %s has already been restored into it; restore into a new cluster", restore.Backup)
		case len(page.Keys) > 0:
			return status.Errorf(codes.FailedPrecondition, "the cluster is not empty: it has the key %.80q, or a tombstone of it; restore into a new cluster",
				page.Keys[0].Key)
		case len(page.Missed) > 0:
			return status.Errorf(codes.Unavailable, "a restore needs all nodes, but %s does not answer or is rebuilding", s.NameOf(page.Missed[0]))
		case !page.More:
			return nil
		}
		from = page.Next
	}
}

// stopClients performs step 2.
func (s *Service) stopClients(ctx context.Context, backup string) error {
	return s.update(ctx, func(t *core.Topology) (*core.Topology, error) {
		if current, err := unfinishedRestore(t, backup); current != nil || err != nil {
			return nil, err
		}
		next := *t
		next.Epoch++
		next.NextID++
		next.Restore = &core.Restore{Backup: backup, Node: t.NextID}
		return &next, nil
	})
}

// allowImports performs steps 3 and 4, up to the second wait.
func (s *Service) allowImports(ctx context.Context, q *api.BeginRestoreRequest) error {
	checked := s.Topology().Restore
	if err := s.awaitMembers(ctx); err != nil {
		return err
	}
	now, err := s.Time.Measured()
	if err != nil {
		return unavailable(err)
	}
	notEmpty := s.checkEmpty(ctx)
	if notEmpty != nil && status.Code(notEmpty) != codes.FailedPrecondition {
		return notEmpty
	}
	var withdrawn error
	err = s.update(ctx, func(t *core.Topology) (*core.Topology, error) {
		withdrawn = nil
		switch current, err := unfinishedRestore(t, q.BackupId); {
		case err != nil:
			return nil, err
		case current == nil || checked == nil || current.Node != checked.Node:
			return nil, status.Error(codes.Unavailable, "another call has ended the restore")
		case current.Importing:
			return nil, nil
		}
		namespaces, err := withNamespaces(t.Namespaces, q.Namespaces)
		if withdrawn = cmp.Or(notEmpty, err); withdrawn != nil {
			next := *t
			next.Epoch++
			next.Restore = nil
			return &next, nil
		}
		next := topology.RaiseVersions(t, now.Latest, q.VersionFloor)
		next.Namespaces, next.Restore = namespaces, &core.Restore{Backup: q.BackupId, Node: checked.Node, Importing: true}
		// A backup has no history of operations, so the outcome of earlier ones is unknown.
		end := distrib.Timestamp(max(0, min(q.EndMs, now.Earliest.UnixMilli()))) * core.Millisecond
		next.Reaping.Floor.Time = max(next.Reaping.Floor.Time, end)
		return next, nil
	})
	return cmp.Or(err, withdrawn)
}

// The timeout and the polling interval of awaitMembers.
const (
	awaitTimeout  = 5 * time.Second
	awaitInterval = 20 * time.Millisecond
)

// awaitMembers waits until no member runs operations from before this node's current epoch.
func (s *Service) awaitMembers(ctx context.Context) error {
	ctx, cancel := s.Scheduler.WithTimeout(ctx, awaitTimeout)
	defer cancel()
	t := s.Topology()
	for _, m := range t.Members {
		for {
			r, err := s.QueryStage(ctx, m, &api.StageRequest{ClusterId: t.ClusterID, Epoch: t.Epoch})
			if err == nil && r.OldestEpoch >= t.Epoch {
				break
			}
			if err = cmp.Or(err, sched.Sleep(ctx, s.Scheduler, awaitInterval)); err != nil {
				return status.Errorf(codes.Unavailable, "a restore needs all nodes, but %s has not reached epoch %d: %v", m.Name, t.Epoch, err)
			}
		}
	}
	return nil
}

// importConcurrency is the number of records of a request that Import stores at the same time. They
// share fsyncs.
const importConcurrency = 64

// Import implements api.BackupServer.
func (s *Service) Import(ctx context.Context, q *api.ImportRequest) (*api.ImportResponse, error) {
	t := s.Topology()
	restore, err := importingRestore(t, q.BackupId)
	if err != nil {
		return nil, err
	}
	// The actor epoch differs between clusters for the same reason as those of the nodes do.
	actor := vclock.Actor{Node: restore.Node, ActorEpoch: xxh3.HashString(t.ClusterID) >> 32}
	records := make([]core.Record, len(q.Records))
	for i, r := range q.Records {
		if records[i], err = restoredRecord(r, actor); err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "record of %.80q: %v", r.GetKey(), err)
		}
	}
	g, ctx := sched.NewGroup(ctx, s.Scheduler, importConcurrency)
	for i, r := range q.Records {
		g.Go(func() error {
			if err := s.importRecord(ctx, r, records[i]); err != nil {
				return status.Errorf(codes.Unavailable, "restore %.80q: %v", r.Key, err)
			}
			return nil
		})
	}
	return &api.ImportResponse{}, g.Wait()
}

// importingRestore returns the restore of a backup if it has passed step 4 and is not done. The
// error allows a retry, because this node's topology may be out of date.
func importingRestore(t *core.Topology, backup string) (*core.Restore, error) {
	r, err := unfinishedRestore(t, backup)
	if err == nil && (r == nil || !r.Importing) {
		err = status.Errorf(codes.Unavailable, "no restore of backup %.64s is in progress", backup)
	}
	return r, err
}

// restoredRecord validates r and returns its siblings as concurrent versions of actor.
func restoredRecord(r *api.BackupRecord, actor vclock.Actor) (record core.Record, err error) {
	if err := distrib.CheckKey(r.GetKey()); err != nil {
		return nil, err
	}
	last := uint32(0)
	for _, m := range r.Siblings {
		s := distrib.Sibling{
			Dot:   vclock.Dot{Actor: actor, Counter: uint64(m.Number)},
			Value: distrib.Value{Data: m.Value, Deleted: m.Deleted, Expires: m.ExpiresMs, Time: distrib.Timestamp(m.Time)},
		}
		switch {
		case m.Number <= last:
			return nil, fmt.Errorf("sibling %d follows sibling %d, want ascending numbers from 1", m.Number, last)
		case m.Deleted && len(m.Value) > 0:
			return nil, errors.New("a tombstone has a value")
		case len(m.OpId) == len(s.Op):
			s.Op = distrib.OpID(m.OpId)
		case len(m.OpId) > 0:
			return nil, fmt.Errorf("op_id of %d bytes, want %d", len(m.OpId), len(s.Op))
		}
		if err := distrib.CheckValue(m.Value); err != nil {
			return nil, err
		}
		record, last = append(record, s), m.Number
	}
	return record, nil
}

// importRecord performs step 5 for one key.
func (s *Service) importRecord(ctx context.Context, r *api.BackupRecord, record core.Record) error {
	if err := cmp.Or(ctx.Err(), s.Rebalancer.CanAcceptWrites()); err != nil {
		return err
	}
	v, release := s.Rebalancer.View() // records must not move under an outdated topology
	defer release()
	owners := v.Replicas(ring.TokenOf(r.Key))
	g, mergeCtx := sched.NewGroup(ctx, s.Scheduler, len(owners))
	for _, o := range owners {
		g.Go(func() error {
			if _, err := s.Transport.Merge(mergeCtx, o.Node, &core.MergeRequest{Key: r.Key, Record: record, Sync: core.SyncNow}); err != nil {
				return fmt.Errorf("a restore needs all nodes, but %s failed: %w", s.NameOf(o.Node), err)
			}
			return nil
		})
	}
	return g.Wait()
}

// maxShards bounds the size of core.Restore.Shards.
const maxShards = 1024

// AdvanceRestore implements api.BackupServer.
func (s *Service) AdvanceRestore(ctx context.Context, q *api.AdvanceRestoreRequest) (*api.AdvanceRestoreResponse, error) {
	if len(q.Shards) > 0 && slices.Max(q.Shards) >= maxShards {
		return nil, status.Errorf(codes.InvalidArgument, "shard %d, want a number below %d", slices.Max(q.Shards), maxShards)
	}
	err := s.update(ctx, func(t *core.Topology) (*core.Topology, error) {
		if r := t.Restore; r != nil && r.Done && r.Backup == q.BackupId { // a retry
			return nil, nil
		}
		current, err := importingRestore(t, q.BackupId)
		if err != nil {
			return nil, err
		}
		next, r := *t, *current
		r.Shards = slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.Shards, q.Shards))))
		next.Restore = &r
		if q.Done {
			r.Shards, r.Done = nil, true
			next.Epoch++
		}
		return &next, nil
	})
	if err == nil && q.Done {
		_ = s.awaitMembers(ctx) // a node that is late only rejects clients a little longer
	}
	return &api.AdvanceRestoreResponse{}, err
}
