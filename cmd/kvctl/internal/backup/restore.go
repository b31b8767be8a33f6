package backup

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
)

// restoration is a restore in progress.
type restoration struct {
	store    Store
	caller   *caller
	manifest *manifest
	meter    progressMeter
	damaged  map[chunk]bool // the chunks to leave out
}

// Restored is the result of Restore.
type Restored struct {
	Info
	Lost *Loss `json:"lost,omitempty"` // nil unless the backup is damaged
}

// Restore copies the backup with the given ID into an empty cluster. If id is empty, it takes the
// newest backup, provided that all backups in store are of one cluster.
//
// Restore verifies the backup before it changes the cluster. From then on, the cluster rejects
// reads and writes until a call of Restore has succeeded. A repeated call resumes the restore.
func Restore(ctx context.Context, c *client.Client, store Store, id string, o Options) (Restored, error) {
	o = o.withDefaults()
	m, err := choose(ctx, store, id)
	if err != nil {
		return Restored{}, fmt.Errorf("restore: %w", err)
	}
	r := &restoration{store: store, caller: newCaller(c, o), manifest: m, meter: progressMeter{phase: "restore", report: o.Progress}}
	state, err := r.begin(ctx, true)
	result := Restored{Info: m.Info}
	if err == nil && (!state.Resumed || o.AcceptLoss) {
		if result.Lost, err = r.verify(ctx, o); err != nil {
			effect := "the cluster is unchanged"
			if state.Resumed {
				effect = "the earlier restore is still unfinished"
			}
			return Restored{}, fmt.Errorf("restore %s: %w; %s", m.ID, err, effect)
		}
	}
	if err == nil {
		state, err = r.begin(ctx, false)
	}
	if err != nil {
		return Restored{}, fmt.Errorf("restore %s: %w", m.ID, err)
	}
	if err := r.importShards(ctx, state.Shards); err != nil {
		return Restored{}, fmt.Errorf("the restore of backup %s is not finished, and the cluster serves no clients until it is: %w", m.ID, err)
	}
	return result, nil
}

// verify checks the backup. If it is damaged and o accepts that, verify returns the loss.
func (r *restoration) verify(ctx context.Context, o Options) (*Loss, error) {
	v := newVerifier(r.store)
	problems, err := v.checkStored(ctx, r.manifest.ID, func(fraction float64) { o.Progress(Progress{Phase: "verify", Fraction: fraction}) })
	if err != nil || len(problems) == 0 {
		return nil, err
	}
	if !o.AcceptLoss {
		return nil, &damageError{problems[0] + "; --accept-loss restores the intact keys"}
	}
	r.damaged = v.damagedChunks()
	loss, err := measureLoss(ctx, r.store, r.manifest, r.damaged)
	if err == nil && loss.Keys > 0 && loss.Keys == r.manifest.Keys {
		return nil, &damageError{problems[0] + ", and no key is intact"}
	}
	return loss, err
}

// choose returns the manifest of the backup to restore. It never falls back to an older backup.
func choose(ctx context.Context, store Store, id string) (*manifest, error) {
	list, err := finished(ctx, store, id)
	if err != nil {
		return nil, err
	}
	newest := list[len(list)-1]
	for _, b := range list {
		if b.State == Complete && newest.State == Complete && b.ClusterID != newest.ClusterID {
			return nil, fmt.Errorf("%w: %s has backups of the clusters %s and %s; select one with --id", ErrNoBackup, store, b.ClusterID, newest.ClusterID)
		}
	}
	return manifestRef{newest.ID, true}.load(ctx, store)
}

func (r *restoration) begin(ctx context.Context, dryRun bool) (state *api.BeginRestoreResponse, err error) {
	m := r.manifest
	q := &api.BeginRestoreRequest{BackupId: m.ID, EndMs: m.End.UnixMilli(), DryRun: dryRun}
	// The end time bounds the versions in the backup, even if the new cluster's clocks are behind.
	q.VersionFloor = max(m.VersionFloor, uint64(m.End.UnixMicro()))
	for _, n := range m.Namespaces {
		q.Namespaces = append(q.Namespaces, &api.Namespace{Name: n.Name, Resolver: n.Resolver, Promote: string(n.Promote)})
	}
	err = r.caller.call(ctx, func(ctx context.Context, c api.BackupClient) (err error) {
		state, err = c.BeginRestore(ctx, q)
		return err
	})
	return state, err
}

// importShards imports the shards that are not in imported, and ends the restore.
func (r *restoration) importShards(ctx context.Context, imported []uint32) error {
	g, shardCtx := errgroup.WithContext(ctx)
	g.SetLimit(concurrency)
	for i, s := range r.manifest.Shards {
		g.Go(func() error {
			if len(s.Layers) > 0 && !slices.Contains(imported, uint32(i)) {
				if err := r.importShard(shardCtx, i); err != nil {
					return err
				}
			}
			r.meter.set(i, s.Keys, shardTokens)
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	return r.advance(ctx, &api.AdvanceRestoreRequest{Done: true})
}

// An import request ends at importSiblings siblings, or once its keys and values have importBytes.
const importSiblings, importBytes = 512, 1 << 20

func (r *restoration) importShard(ctx context.Context, i int) error {
	s := r.manifest.Shards[i]
	reader, err := readShard(ctx, r.store, s.Layers, r.damaged)
	var batch []*api.BackupRecord
	keys, size := int64(0), 0
	for ; err == nil && reader.at.valid(); err = reader.advance(ctx) {
		e := reader.at
		// Each sibling is a record of its own, because all of them may not fit in one request.
		for n := range e.Siblings {
			batch = append(batch, &api.BackupRecord{Key: e.Key, Siblings: e.Siblings[n : n+1]})
			size += len(e.Key) + len(e.Siblings[n].Value)
			if size < importBytes && len(batch) < importSiblings {
				continue
			}
			if err := r.send(ctx, batch); err != nil {
				return err
			}
			batch, size = nil, 0
			r.meter.set(i, keys, binary.BigEndian.Uint64(e.token[:])%shardTokens)
		}
		keys++
	}
	if errors.Is(err, ErrDamaged) {
		return fmt.Errorf("%w; --accept-loss restores the intact keys", err)
	}
	if err != nil {
		return err
	}
	if keys != s.Keys {
		return fmt.Errorf("%w: shard %d has %d keys, but the manifest lists %d", ErrDamaged, i, keys, s.Keys)
	}
	if err := r.send(ctx, batch); err != nil {
		return err
	}
	if s.hasAny(r.damaged) { // a resumed restore must meet the damage again, or fill the gap
		return nil
	}
	return r.advance(ctx, &api.AdvanceRestoreRequest{Shards: []uint32{uint32(i)}})
}

func (r *restoration) send(ctx context.Context, records []*api.BackupRecord) error {
	return r.caller.call(ctx, func(ctx context.Context, c api.BackupClient) error {
		_, err := c.Import(ctx, &api.ImportRequest{BackupId: r.manifest.ID, Records: records})
		return err
	})
}

func (r *restoration) advance(ctx context.Context, q *api.AdvanceRestoreRequest) error {
	q.BackupId = r.manifest.ID
	return r.caller.call(ctx, func(ctx context.Context, c api.BackupClient) error {
		_, err := c.AdvanceRestore(ctx, q)
		return err
	})
}
