// Package backup is a node's side of backups and restores. Its client, cmd/internal/backup,
// explains which writes a backup contains. restore.go describes the steps of a restore.
//
// Package server fills in a Service, and package node registers it with gRPC. The code must follow
// the rules of package sched. All methods are safe for concurrent use.
package backup

import (
	"context"
	"encoding/binary"
	"hash/crc32"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// Service implements api.BackupServer. All fields must be set before the first call, and must not
// change afterwards.
type Service struct {
	api.UnimplementedBackupServer

	Cluster    core.Cluster
	Hints      *hint.Hints
	Quorum     *quorum.Coordinator
	Rebalancer *topology.Rebalancer
	Time       *clockoffset.Monitor
	Scheduler  sched.Scheduler

	// AwaitEpoch returns the names of the nodes that do not reach q.Epoch before ctx ends.
	AwaitEpoch func(ctx context.Context, nodes []core.Member, q *api.StageRequest, epochOf func(*api.StageResponse) uint64) (late []string)
	// DrainHints delivers the hints that the node has for target, or some of them if more is true.
	DrainHints func(ctx context.Context, target uint64) (sent int, more bool, err error)
	// CheckStore returns an error if the node's store hangs.
	CheckStore func() error
	// BulkRoom, which is optional, returns the number of bytes that a restore could add to the
	// store.
	BulkRoom func() (bytes int64, known bool)
	// Pacer limits the bytes that the node exports and imports. Imports yield in the transport.
	Pacer transfer.Pacer
}

// maxThrottleWait keeps a very low rate from making kvctl's calls time out.
const maxThrottleWait = 10 * time.Second

func (s *Service) throttle(ctx context.Context, bytes int) {
	ctx, cancel := s.Scheduler.WithTimeout(ctx, maxThrottleWait)
	defer cancel()
	_ = s.Pacer.Throttle(ctx, bytes)
}

// unavailable returns err as the status that makes kvctl retry.
func unavailable(err error) error { return status.Error(codes.Unavailable, err.Error()) }

// checkExportable returns an error if t is of another cluster, or has an unfinished restore.
func checkExportable(t *core.Topology, clusterID string) error {
	if t.ClusterID != clusterID {
		return status.Errorf(codes.FailedPrecondition, "the node belongs to cluster %s, but the backup is of cluster %s", t.ClusterID, clusterID)
	}
	if err := t.Restoring(); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	return nil
}

// Prepare implements api.BackupServer.
func (s *Service) Prepare(ctx context.Context, q *api.PrepareRequest) (*api.PrepareResponse, error) {
	if err := s.CheckStore(); err != nil { // kvctl then stops waiting for its other calls
		return nil, unavailable(err)
	}
	t := s.Cluster.Topology()
	r := &api.PrepareResponse{
		ClusterId: t.ClusterID, Epoch: t.Epoch, Quorum: uint32(min(t.Replicas, len(t.Members))/2 + 1),
		VersionFloor: t.Reaping.Floor.Version, Replicas: uint32(min(t.Replicas, len(t.Members))),
	}
	if s.BulkRoom != nil {
		if room, known := s.BulkRoom(); known {
			r.RoomBytes = &room
		}
	}
	for _, n := range t.Namespaces {
		r.Namespaces = append(r.Namespaces, &api.Namespace{
			Name: n.Name, Resolver: n.Resolver, Promote: string(n.Promote), Ordered: n.Ordered, Generation: n.Generation,
		})
	}
	if now, err := s.Time.Now(); err == nil {
		r.TimeMs = now.Earliest.UnixMilli()
	}
	if q.DescribeOnly {
		return r, nil
	}
	for _, k := range s.Hints.Backlogs() {
		_, more, err := s.DrainHints(ctx, k.Target)
		if err != nil {
			r.Unavailable = append(r.Unavailable, s.Cluster.NameOf(k.Target))
		}
		r.More = r.More || more
	}
	return r, nil
}

// Export implements api.BackupServer.
func (s *Service) Export(ctx context.Context, q *api.ExportRequest) (*api.ExportResponse, error) {
	if len(q.From) != 16 || binary.BigEndian.Uint64(q.From) > q.Last {
		return nil, status.Errorf(codes.InvalidArgument, "from is %.32x, want a token of 16 bytes that is not after last, %016x", q.From, q.Last)
	}
	if err := checkExportable(s.Cluster.Topology(), q.ClusterId); err != nil {
		return nil, err
	}
	now := int64(1) // without a checked clock, omit only deleted keys
	if checked, err := s.Time.Checked(); err == nil {
		now = checked.Earliest.UnixMilli()
	}
	from := quorum.Cursor{Token: ring.Token{Hi: binary.BigEndian.Uint64(q.From), Lo: binary.BigEndian.Uint64(q.From[8:])}, After: q.After}
	if len(q.Through) > 0 && (ring.TokenOf(q.Through).Hi < from.Token.Hi || (len(q.After) > 0 && core.CompareKeys(q.Through, q.After) <= 0)) {
		return nil, status.Errorf(codes.InvalidArgument, "through is %.80q, want a key after the start of the page", q.Through)
	}
	began := s.Scheduler.Now()
	page, err := s.Quorum.Export(ctx, from, quorum.ExportOptions{Last: q.Last, Now: now, Known: q.Known, Through: q.Through})
	if err != nil {
		return nil, unavailable(err)
	}
	s.Pacer.Yield(ctx, began, false)
	s.throttle(ctx, page.Bytes)
	r := &api.ExportResponse{Unavailable: s.namesOf(page.Missed)}
	omitted := map[uint64]bool{}
	for _, k := range page.Entries {
		if k.Record != nil {
			r.Records = append(r.Records, backupRecord(k))
			continue
		}
		omitted[k.Fingerprint] = true
		r.UnchangedChecksum = crc32.Update(r.UnchangedChecksum, crc32.IEEETable, k.Key)
	}
	for _, fingerprint := range q.Known {
		r.Unchanged = append(r.Unchanged, omitted[fingerprint])
	}
	if page.More {
		token := page.Next.Token
		r.Next, r.After = binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, token.Hi), token.Lo), page.Next.After
	}
	return r, nil
}

func (s *Service) namesOf(nodes []uint64) (names []string) {
	for _, id := range nodes {
		names = append(names, s.Cluster.NameOf(id))
	}
	return names
}

// backupRecord converts the siblings of k. They include tombstones and expired values, which
// still count as conflicts and may win under last-write-wins.
func backupRecord(k quorum.ExportEntry) *api.BackupRecord {
	r := &api.BackupRecord{Key: k.Key, Fingerprint: k.Fingerprint}
	for i, v := range k.Record {
		s := &api.BackupSibling{Number: uint32(i + 1), Value: v.Value.Data, Deleted: v.Value.Deleted, ExpiresMs: v.Value.Expires, Time: uint64(v.Value.Time)}
		if v.Value.Dropped { // as a client sees it
			s.Deleted = true
			s.ExpiresMs = 0
		} else if v.Value.Type != distrib.TypeString {
			s.Type = api.ValueType(v.Value.Type)
			s.Deleted = true // makes release 0.2.0 refuse it; see api.BackupSibling
		}
		if v.Op != (distrib.OpID{}) {
			s.OpId = v.Op[:]
		}
		r.Siblings = append(r.Siblings, s)
	}
	return r
}

// maxBackupIDBytes limits the IDs that the topology stores.
const maxBackupIDBytes = 64

func checkBackupID(id string) error {
	if id == "" || len(id) > maxBackupIDBytes {
		return status.Errorf(codes.InvalidArgument, "backup ID of %d bytes, want 1 to %d", len(id), maxBackupIDBytes)
	}
	return nil
}

// Record implements api.BackupServer. It starts no new epoch, which would end a reaping round and
// invalidate plans.
func (s *Service) Record(ctx context.Context, q *api.RecordRequest) (*api.RecordResponse, error) {
	if err := checkBackupID(q.BackupId); err != nil {
		return nil, err
	}
	return &api.RecordResponse{}, s.update(ctx, func(t *core.Topology) (*core.Topology, error) {
		// A recorded time in the future came from a wrong clock, and must not hide later backups.
		last := t.LastBackup.StartMillis
		if err := checkExportable(t, q.ClusterId); err != nil || (q.StartMs <= last && last <= s.Time.Wall().UnixMilli()) {
			return nil, err
		}
		next := *t
		next.LastBackup = core.BackupInfo{ID: q.BackupId, StartMillis: q.StartMs}
		return &next, nil
	})
}

// update is UpdateTopology for a function that may refuse the update with a gRPC status.
func (s *Service) update(ctx context.Context, next func(t *core.Topology) (*core.Topology, error)) (refused error) {
	err := s.Cluster.UpdateTopology(ctx, func(t *core.Topology) (to *core.Topology) {
		to, refused = next(t)
		return to
	})
	if err != nil {
		return unavailable(err)
	}
	return refused
}
