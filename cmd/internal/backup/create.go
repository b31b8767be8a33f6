package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// creation is a backup in progress.
type creation struct {
	opts   Options
	store  Store
	caller *caller
	meter  progressMeter

	mu       sync.Mutex // guards the fields below
	manifest manifest
	quorum   int    // acknowledgements of a QUORUM write
	epoch    uint64 // of the topology from which the manifest has its namespaces
	nextSave time.Time
}

// Create adds a backup of the cluster to store. It copies only the keys that differ from the
// cluster's latest backup there. If it fails, it leaves an incomplete backup, whose chunks the next
// call reuses.
func Create(ctx context.Context, c Cluster, store Store, o Options) (Info, error) {
	o = o.withDefaults()
	b := &creation{opts: o, store: store, caller: newCaller(c, o), meter: progressMeter{phase: "backup", shards: shardCount, report: o.Progress}}
	m := &b.manifest
	began := time.Now()
	// After a failure here, Prune removes the marker once a later backup is complete.
	defer b.tryCleanup(ctx, func(ctx context.Context) error {
		if m.ID == "" {
			return nil
		}
		return store.Delete(ctx, marker(m.ID).name())
	})
	if err := b.begin(ctx); err != nil {
		return Info{}, fmt.Errorf("back up to %s: %w", store, err)
	}
	if err := b.copyCluster(ctx); err != nil {
		// After a failure here, the next backup has more to write.
		b.tryCleanup(ctx, b.save)
		return Info{}, fmt.Errorf("backup %s is incomplete: %w", m.ID, err)
	}
	for _, s := range m.Shards {
		m.Keys, m.Bytes = m.Keys+s.Keys, m.Bytes+s.Bytes
	}
	for _, c := range m.chunks() {
		m.StoredBytes += c.StoredBytes
	}
	m.State, m.End = Complete, m.Start.Add(time.Since(began)).Truncate(time.Millisecond)
	m.MayLackHintedWrites = len(m.Unavailable) >= b.quorum
	if err := b.commit(ctx); err != nil {
		return Info{}, fmt.Errorf("backup %s has failed: %w", m.ID, err)
	}
	b.finish(ctx)
	return m.Info, nil
}

// tryCleanup runs do even if ctx has been cancelled, and ignores its error.
func (b *creation) tryCleanup(ctx context.Context, do func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), b.opts.Timeout)
	defer cancel()
	_ = do(ctx)
}

// save stores the manifest, unless Prune has cancelled the backup.
func (b *creation) save(ctx context.Context) error {
	if err := marker(b.manifest.ID).check(ctx, b.store); err != nil {
		return err
	}
	return b.manifest.save(ctx, b.store)
}

// commit stores the complete manifest, and withdraws it if Prune has cancelled the backup.
func (b *creation) commit(ctx context.Context) error {
	m := &b.manifest
	if err := b.save(ctx); err != nil {
		return err
	}
	err := marker(m.ID).check(ctx, b.store)
	if errors.Is(err, errCancelled) {
		return errors.Join(err, b.store.Delete(context.WithoutCancel(ctx), manifestRef{m.ID, true}.name()))
	}
	return err
}

// begin names the backup, marks it as running, chooses its base and stores the partial manifest.
func (b *creation) begin(ctx context.Context) error {
	m := &b.manifest
	if err := b.survey(ctx, false); err != nil {
		return err
	}
	if m.Start.IsZero() {
		return errors.New("no node knows the cluster's time; kvctl cluster status shows the clocks")
	}
	refs, err := listManifests(ctx, b.store)
	if err != nil {
		return err
	}
	if err := b.checkKeys(ctx, refs); err != nil {
		return err
	}
	m.Format, m.State, m.ID = formatVersion, Incomplete, newID(m.Start, refs)
	if len(b.opts.Keyring) > 0 {
		m.secret = b.opts.Keyring[0]
		m.EncryptionKey = m.secret.id
	}
	if err := marker(m.ID).write(ctx, b.store, m.secret, m.ClusterID); err != nil {
		return err
	}
	// Prune keeps the base only if it is chosen after the marker exists.
	if refs, err = listManifests(ctx, b.store); err != nil {
		return err
	}
	for i := len(refs) - 1; i >= 0 && !b.opts.Full; i-- {
		base, err := refs[i].load(ctx, b.store, b.opts.Keyring)
		if errors.Is(err, ErrDamaged) || errors.Is(err, ErrEncryptionKey) {
			b.opts.Warn(fmt.Sprintf("not building on backup %s: %v", refs[i].id, err))
		} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err == nil && base.ClusterID == m.ClusterID && base.Format == formatVersion && base.secret == m.secret {
			m.Shards = base.Shards
			break
		}
	}
	return m.save(ctx, b.store)
}

// ageHeader starts every encrypted object.
const ageHeader = "age-encryption.org/"

// checkKeys returns an error that matches ErrEncryptionKey unless the keyring has the key of the
// newest intact manifest. The lost key of an older backup does not prevent a new one. An empty
// keyring must match all manifests, so that a single unencrypted one cannot turn encryption off.
//
// An unreadable manifest is an error only until one has shown whether the store is encrypted.
func (b *creation) checkKeys(ctx context.Context, refs []manifestRef) error {
	hasLoaded := false
	for _, ref := range slices.Backward(refs) {
		switch _, err := ref.load(ctx, b.store, b.opts.Keyring); {
		case err == nil && len(b.opts.Keyring) > 0:
			return nil
		case err == nil:
			hasLoaded = true
		case errors.Is(err, ErrDamaged) && len(b.opts.Keyring) == 0:
			if err := checkUnencrypted(ctx, b.store); err != nil {
				return err
			}
		case errors.Is(err, ErrDamaged), errors.Is(err, fs.ErrNotExist):
		case errors.Is(err, ErrEncryptionKey), !hasLoaded:
			return err
		}
	}
	return nil
}

// checkUnencrypted returns an error that matches ErrEncryptionKey if the newest readable chunk is
// encrypted. A damaged manifest may not show whether the location is encrypted.
func checkUnencrypted(ctx context.Context, store Store) error {
	files, err := store.List(ctx, chunkDir)
	if err != nil {
		return err
	}
	for _, file := range slices.Backward(slices.Sorted(maps.Keys(files))) {
		name := chunkDir + "/" + file
		switch stored, err := store.Get(ctx, name); {
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.EIO):
		case err != nil:
			return err
		case !strings.HasSuffix(file, hashOf(stored)): // damaged
		case bytes.HasPrefix(stored, []byte(ageHeader)):
			return fmt.Errorf("%w: %s is encrypted, but no key was given", ErrEncryptionKey, name)
		default:
			return nil
		}
	}
	return nil
}

// newID returns the ID of a backup. It sorts after those in earlier even if a clock was wrong.
func newID(start time.Time, earlier []manifestRef) string {
	const layout = "20060102T150405.000Z"
	for _, ref := range earlier {
		text, _, _ := strings.Cut(ref.id, "-")
		if t, err := time.Parse(layout, text); err == nil && !t.Before(start) {
			start = t.Add(time.Millisecond)
		}
	}
	return start.Format(layout) + "-" + strings.ToLower(rand.Text()[:4])
}

// survey asks all members to describe the cluster and, if deliver is set, to deliver their hints.
// It fails if none of them answers.
func (b *creation) survey(ctx context.Context, deliver bool) error {
	members := b.caller.client.Members()
	errs := make([]error, len(members))
	var all sync.WaitGroup
	for i, m := range members {
		all.Go(func() { errs[i] = b.surveyNode(ctx, m.GetName(), deliver) })
	}
	all.Wait()
	for i, err := range errs {
		if err != nil && !isTransient(err) {
			return err
		}
		if err != nil && deliver {
			b.noteUnavailable(members[i].GetName())
		}
	}
	if !slices.Contains(errs, nil) {
		return cmp.Or(errors.Join(errs...), errors.New("the cluster has no members"))
	}
	return nil
}

func (b *creation) surveyNode(ctx context.Context, node string, deliver bool) error {
	for {
		var r *api.PrepareResponse
		err := b.caller.callNode(ctx, node, func(ctx context.Context, c api.BackupClient) (err error) {
			if r, err = describe(ctx, c, b.opts.Timeout); err == nil && deliver {
				r, err = c.Prepare(ctx, &api.PrepareRequest{})
			}
			return err
		})
		if err != nil {
			return err
		}
		if !r.More {
			b.noteUnavailable(r.Unavailable...)
			return b.noteCluster(node, r)
		}
	}
}

// noteCluster adds a node's description of the cluster to the manifest.
func (b *creation) noteCluster(node string, r *api.PrepareResponse) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	m := &b.manifest
	if m.ClusterID = cmp.Or(m.ClusterID, r.ClusterId); m.ClusterID != r.ClusterId {
		return fmt.Errorf("node %s belongs to cluster %s, but other nodes belong to cluster %s", node, r.ClusterId, m.ClusterID)
	}
	if m.Start.IsZero() && r.TimeMs != 0 {
		m.Start = time.UnixMilli(r.TimeMs).UTC()
	}
	if r.Epoch > b.epoch {
		b.epoch, b.quorum, m.VersionFloor, m.Namespaces = r.Epoch, int(r.Quorum), r.VersionFloor, nil
		for _, n := range r.Namespaces {
			settings := distrib.Namespace{Name: n.Name, Resolver: n.Resolver, Promote: distrib.Promote(n.Promote), Ordered: n.Ordered}
			m.Namespaces = append(m.Namespaces, namespace{settings, n.Generation})
		}
	}
	return nil
}

func (b *creation) noteUnavailable(nodes ...string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	list := slices.Concat(b.manifest.Unavailable, nodes)
	slices.Sort(list)
	b.manifest.Unavailable = slices.Compact(list)
}

// copyCluster performs the steps in the package comment.
func (b *creation) copyCluster(ctx context.Context) error {
	if err := b.survey(ctx, true); err != nil {
		return err
	}
	reusable, err := listReusable(ctx, b.store)
	if err != nil {
		return err
	}
	atStart := b.manifest.Namespaces
	g, shardCtx := errgroup.WithContext(ctx)
	g.SetLimit(concurrency)
	for i, base := range b.manifest.Shards {
		g.Go(func() error {
			err := b.updateShard(shardCtx, i, base.Layers, reusable)
			if errors.Is(err, ErrDamaged) {
				b.opts.Warn(fmt.Sprintf("storing shard %d again instead of building on the previous backup: %v", i, err))
				err = b.copyShard(shardCtx, i, nil)
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	if err := b.survey(ctx, false); err != nil { // finds the namespaces that were dropped meanwhile
		return err
	}
	// The backup may have only a part of a new namespace, such as one that a restore has filled.
	b.manifest.Namespaces = slices.DeleteFunc(b.manifest.Namespaces, func(n namespace) bool {
		isNew := !slices.Contains(atStart, n)
		if isNew {
			b.opts.Warn(fmt.Sprintf("the backup omits namespace %s, which was created after the backup began", n.Name))
		}
		return isNew
	})
	return nil
}

// listReusable returns the sizes of the chunks that are not marked as damaged, by file name.
func listReusable(ctx context.Context, store Store) (map[string]int64, error) {
	sizes, err := store.List(ctx, chunkDir)
	if err != nil {
		return nil, err
	}
	marks, err := store.List(ctx, damagedDir)
	for file := range marks {
		delete(sizes, file)
	}
	return sizes, err
}

// updateShard is like copyShard, but first checks that it can build on the chunks of base.
func (b *creation) updateShard(ctx context.Context, i int, base [][]chunk, reusable map[string]int64) error {
	for _, c := range slices.Concat(base...) {
		if !c.hasIndex() {
			return b.copyShard(ctx, i, nil)
		}
		if reusable[c.file()] != c.StoredBytes {
			return fmt.Errorf("%w: %s is missing, has the wrong size or has failed a verification", ErrDamaged, c.name())
		}
	}
	return b.copyShard(ctx, i, base)
}

// copyShard stores the current content of shard i, built on base.
func (b *creation) copyShard(ctx context.Context, i int, base [][]chunk) error {
	first := uint64(i) * shardTokens
	copier := shardCopier{
		store: b.store, backup: b.manifest.ID, secret: b.manifest.secret, chunkBytes: chunkBytes, first: first, last: first + (shardTokens - 1),
	}
	copier.export = func(q *api.ExportRequest, done tally) (page *api.ExportResponse, err error) {
		b.meter.set(i, done, binary.BigEndian.Uint64(q.From)-first)
		q.ClusterId = b.manifest.ClusterID
		err = b.caller.call(ctx, func(ctx context.Context, c api.BackupClient) (err error) {
			page, err = c.Export(ctx, q)
			return err
		})
		b.noteUnavailable(page.GetUnavailable()...)
		return page, err
	}
	copier.stored = func(c chunk, layers [][]chunk) error {
		return b.checkpoint(ctx, i, shard{Layers: layers}, c.StoredBytes+c.Index.StoredBytes)
	}
	result, err := copier.copy(ctx, base)
	if err != nil {
		return err
	}
	b.meter.set(i, tally{result.Keys, result.Bytes}, shardTokens)
	return b.checkpoint(ctx, i, result, 0)
}

// checkpoint sets shard i of the manifest, and stores the partial manifest from time to time.
func (b *creation) checkpoint(ctx context.Context, i int, s shard, newBytes int64) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.manifest.Shards[i] = s
	b.manifest.NewBytes += newBytes
	began := time.Now()
	if began.Before(b.nextSave) {
		return nil
	}
	err := b.save(ctx)
	b.nextSave = time.Now().Add(time.Second + 20*time.Since(began)) // a large manifest takes long
	return err
}

// finish does the work that a complete backup does not depend on, and warns if that fails.
func (b *creation) finish(ctx context.Context) {
	m := &b.manifest
	if err := b.removePartials(ctx); err != nil {
		b.opts.Warn(fmt.Sprintf("the manifests of incomplete backups could not be removed: %v", err))
	}
	q := &api.RecordRequest{ClusterId: m.ClusterID, BackupId: m.ID, StartMs: m.Start.UnixMilli()}
	if err := b.caller.call(ctx, func(ctx context.Context, c api.BackupClient) error {
		ctx, cancel := context.WithTimeout(ctx, b.opts.Timeout)
		defer cancel()
		_, err := c.Record(ctx, q)
		return err
	}); err != nil {
		b.opts.Warn(fmt.Sprintf("the backup is complete, but the cluster could not record it, so its backup age stays too high: %v", err))
	}
}

// removePartials deletes the partial manifests of this backup and of the cluster's earlier ones.
func (b *creation) removePartials(ctx context.Context) error {
	m := &b.manifest
	list, err := listBackups(ctx, b.store, b.opts.Keyring, nil)
	for _, other := range list {
		if other.ID == m.ID || (other.State == Incomplete && other.ClusterID == m.ClusterID && other.ID < m.ID) {
			err = cmp.Or(err, b.store.Delete(ctx, manifestRef{id: other.ID}.name()))
		}
	}
	return err
}
