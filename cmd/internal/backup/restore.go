package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
)

// restoration is a restore in progress.
type restoration struct {
	id       uint64 // see api.BeginRestoreResponse.RestoreId
	opts     Options
	store    Store
	caller   *caller
	manifest *manifest
	selector *selector
	damaged  map[chunk]bool      // the chunks to leave out
	keys     [shardCount]int64   // the number of keys to restore from each shard
	bytes    [shardCount]int64   // their sizeEstimate
	inFlight *semaphore.Weighted // up to maxImportingBytes

	splitWarning sync.Once
}

// Restored is the result of Restore.
type Restored struct {
	Info
	// RestoredKeys includes the keys that an interrupted call has imported, and those that have
	// expired since the backup.
	RestoredKeys int64 `json:"restored_keys"`
	// Lost is nil unless the backup is damaged. It describes the whole backup, because the keys of
	// a damaged chunk cannot be matched against a selection.
	Lost *Loss `json:"lost,omitempty"`
}

// Restore copies the backup with the given ID into an empty cluster, or into a new namespace if
// o.Selection names one. If id is empty, it takes the newest backup, provided that all backups in
// store are of one cluster.
//
// Restore verifies the backup and the selection before it changes the cluster. From then on, the
// cluster or the new namespace rejects reads and writes until a call of Restore has succeeded. A
// repeated call with the same selection resumes the restore.
func Restore(ctx context.Context, c Cluster, store Store, id string, o Options) (Restored, error) {
	o = o.withDefaults()
	m, err := choose(ctx, store, o.Keyring, id)
	if err != nil {
		return Restored{}, fmt.Errorf("restore: %w", err)
	}
	r := &restoration{opts: o, store: store, caller: newCaller(c, o), manifest: m, inFlight: semaphore.NewWeighted(maxImportingBytes)}
	if r.selector, err = newSelector(m, o.Selection); err != nil {
		return Restored{}, fmt.Errorf("restore %s: %w", m.ID, err)
	}
	state, err := r.begin(ctx, true)
	if err != nil {
		return Restored{}, fmt.Errorf("restore %s: %w", m.ID, err)
	}
	if !state.AcceptsCollections { // the import of a collection would fail after the restore has begun
		return Restored{}, fmt.Errorf("restore %s: the cluster is at version 13: first run kvctl cluster finalize-upgrade", m.ID)
	}
	result := Restored{Info: m.Info}
	if result.Lost, err = r.inspect(ctx, state); err != nil {
		effect := "the cluster is unchanged"
		if state.Resumed {
			effect = "the earlier restore is still unfinished"
		}
		return Restored{}, fmt.Errorf("restore %s: %w; %s", m.ID, err, effect)
	}
	state, err = r.begin(ctx, false)
	if err != nil && o.Selection.Into == "" {
		return Restored{}, fmt.Errorf("restore %s: %w", m.ID, err)
	}
	if err == nil {
		r.id = state.RestoreId
		err = r.importShards(ctx, state.Shards)
	}
	if err != nil {
		if into := o.Selection.Into; into != "" {
			return Restored{}, fmt.Errorf("the restore of backup %s is not finished: %w; run the command again, or cancel it with kvctl namespace drop %s",
				m.ID, err, into)
		}
		return Restored{}, fmt.Errorf("the restore of backup %s is not finished, and the cluster serves no clients until it is: %w", m.ID, err)
	}
	result.RestoredKeys = r.totalKeys()
	return result, nil
}

func (r *restoration) totalKeys() (n int64) {
	for _, keys := range r.keys {
		n += keys
	}
	return n
}

// choose returns the manifest of the backup to restore. It never falls back to an older backup.
func choose(ctx context.Context, store Store, keys Keyring, id string) (*manifest, error) {
	list, err := finished(ctx, store, keys, id)
	if err != nil {
		return nil, err
	}
	if err := checkUnlocked(list); err != nil && len(keys) == 0 { // an unencrypted backup among these may be forged
		return nil, err
	}
	newest := list[len(list)-1]
	for _, b := range list {
		if b.State == Complete && newest.State == Complete && b.ClusterID != newest.ClusterID {
			return nil, fmt.Errorf("%w: %s has backups of the clusters %s and %s; select one with --id", ErrNoBackup, store, b.ClusterID, newest.ClusterID)
		}
	}
	return manifestRef{newest.ID, true}.load(ctx, store, keys)
}

func (r *restoration) begin(ctx context.Context, dryRun bool) (state *api.BeginRestoreResponse, err error) {
	m := r.manifest
	q := &api.BeginRestoreRequest{BackupId: m.ID, EndMs: m.End.UnixMilli(), DryRun: dryRun, Namespaces: r.selector.created}
	q.Selection, q.IntoNamespace = r.opts.Selection.String(), r.opts.Selection.Into != ""
	// The end time bounds the versions in the backup, even if the new cluster's clocks are behind.
	q.VersionFloor = max(m.VersionFloor, uint64(m.End.UnixMicro()))
	err = r.caller.call(ctx, func(ctx context.Context, c api.BackupClient) (err error) {
		state, err = c.BeginRestore(ctx, q)
		return err
	})
	return state, err
}

// importShards imports the shards that are not in imported, and ends the restore.
func (r *restoration) importShards(ctx context.Context, imported []uint32) error {
	var pending []int
	for i, keys := range r.keys {
		if keys > 0 && !slices.Contains(imported, uint32(i)) {
			pending = append(pending, i)
		}
	}
	if err := r.forShards(ctx, "restore", pending, r.importShard); err != nil {
		return err
	}
	return r.advance(ctx, &api.AdvanceRestoreRequest{Done: true})
}

// forShards calls do for the given shards, concurrently, as one phase of the progress.
func (r *restoration) forShards(ctx context.Context, phase string, shards []int, do func(context.Context, int, *progressMeter) error) error {
	meter := &progressMeter{phase: phase, shards: len(shards), report: r.opts.Progress}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(concurrency)
	for _, i := range shards {
		g.Go(func() error {
			meter.set(i, tally{}, 0)
			return do(ctx, i, meter)
		})
	}
	return g.Wait()
}

// scanShard calls visit for each key of shard i that no damaged chunk hides.
func (r *restoration) scanShard(ctx context.Context, i int, visit func(entry) error) error {
	s, keys := r.manifest.Shards[i], int64(0)
	reader, err := readShard(ctx, r.store, r.manifest.order(), s.Layers, r.damaged)
	for ; err == nil && reader.at.valid(); err = reader.advance(ctx) {
		keys++
		if err := visit(reader.at); err != nil {
			return err
		}
	}
	if err == nil && keys != s.Keys {
		return fmt.Errorf("%w: shard %d has %d keys, but the manifest lists %d", ErrDamaged, i, keys, s.Keys)
	}
	return err
}

// An import request ends at importSiblings siblings, or once its keys and values have importBytes.
// A replica writes each request as one table, so small requests would leave many files. The
// concurrent requests must still fit in the memory of the smallest node.
const importSiblings, importBytes = 16 << 10, 3 << 20

func (r *restoration) importShard(ctx context.Context, i int, meter *progressMeter) error {
	var batch []*api.BackupRecord
	var done tally
	siblings, size := 0, 0
	err := r.scanShard(ctx, i, func(e entry) error {
		namespace, key, ok := r.selector.target(e.Key)
		if !ok {
			return nil
		}
		// The siblings of a key may not fit in one request.
		for n, sibling := range e.Siblings {
			if n == 0 || len(batch) == 0 {
				batch = append(batch, &api.BackupRecord{Namespace: namespace, Key: key})
				size += len(namespace) + len(key)
			}
			last := batch[len(batch)-1]
			last.Siblings = append(last.Siblings, sibling)
			siblings, size = siblings+1, size+len(sibling.Value)
			if size < importBytes && siblings < importSiblings {
				continue
			}
			if err := r.send(ctx, batch); err != nil {
				return err
			}
			batch, siblings, size = nil, 0, 0
			meter.set(i, done, e.shardOffset())
		}
		done.add(e)
		return nil
	})
	if errors.Is(err, ErrDamaged) {
		return fmt.Errorf("%w; --accept-loss restores the intact keys", err)
	}
	if err == nil && len(batch) > 0 {
		err = r.send(ctx, batch)
	}
	if err != nil {
		return err
	}
	r.keys[i] = done.keys
	meter.set(i, done, shardTokens)
	if r.manifest.Shards[i].hasAny(r.damaged) { // a resumed restore must read this shard again
		return nil
	}
	return r.advance(ctx, &api.AdvanceRestoreRequest{Shards: []uint32{uint32(i)}})
}

// maxImportingBytes keeps the requests in flight within a node's default memory budget. If one had
// to wait for memory, the node would disconnect a client on a slow link.
const maxImportingBytes = 24 << 20

func (r *restoration) send(ctx context.Context, records []*api.BackupRecord) error {
	q := &api.ImportRequest{BackupId: r.manifest.ID, RestoreId: r.id, Records: records}
	bytes := int64(min(proto.Size(q), maxImportingBytes))
	if err := r.inFlight.Acquire(ctx, bytes); err != nil {
		return err
	}
	defer r.inFlight.Release(bytes)
	return r.caller.call(ctx, func(ctx context.Context, c api.BackupClient) error {
		_, err := c.Import(ctx, q)
		return err
	})
}

func (r *restoration) advance(ctx context.Context, q *api.AdvanceRestoreRequest) error {
	q.BackupId, q.RestoreId = r.manifest.ID, r.id
	return r.caller.call(ctx, func(ctx context.Context, c api.BackupClient) error {
		_, err := c.AdvanceRestore(ctx, q)
		return err
	})
}
