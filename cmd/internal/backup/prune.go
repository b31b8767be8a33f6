package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// Pruning
//
// A store has no locks, so Prune and Create agree through the order of their steps. Create writes
// its marker, chooses a base, lists the base's chunks in its partial manifest, and only then writes
// chunks, whose names start with its ID. It deletes the marker last. Prune takes these steps:
//
//  1. It deletes the manifests of old backups. It cancels the unfinished backups that are older
//     than a complete one of the same cluster, by deleting their markers.
//  2. It lists the chunks. Indexes and marks of damage count as chunks here.
//  3. It reads all manifests, and repeats that until every marker has a manifest and no marker or
//     manifest has come or gone meanwhile.
//  4. It deletes the chunks of step 2 that no manifest lists and no running backup has written.
//
// A backup that starts after step 3 builds on chunks that step 4 keeps. A cancelled backup may lose
// chunks, so Create checks its marker before it saves a manifest, and again after the last one.

// Pruned is the result of Prune.
type Pruned struct {
	Deleted []string `json:"deleted"` // IDs of complete backups, oldest first
	Kept    []string `json:"kept"`    // likewise
	Chunks  int      `json:"deleted_objects"`
}

// Prune deletes the backups of each cluster that are older than its newest keep intact ones, and
// then the chunks that no backup needs. It is safe to interrupt, and to run beside Create, Verify
// and Prune. After an error, the result lists the backups that Prune has chosen to delete.
//
// If the manifest of a complete backup is damaged, or no backup is intact, Prune deletes nothing
// and returns ErrDamaged. If a backup is Locked, it deletes nothing and returns ErrEncryptionKey.
func Prune(ctx context.Context, store Store, keep int, o Options) (Pruned, error) {
	if keep < 1 {
		return Pruned{}, fmt.Errorf("prune %s: the number of backups to keep is %d, want at least 1", store, keep)
	}
	list, err := listBackups(ctx, store, o.Keyring, nil)
	if err == nil && len(list) == 0 {
		return Pruned{}, fmt.Errorf("%w: %s has no backups of a cluster", ErrNoBackup, store)
	}
	p := &pruner{store: store, opts: o.withDefaults(), result: Pruned{Deleted: []string{}, Kept: []string{}}}
	if err == nil {
		err = p.choose(ctx, list, keep)
	}
	if err != nil {
		return Pruned{}, fmt.Errorf("prune %s: %w; nothing was deleted", store, err)
	}
	if err = p.deleteBackups(ctx, list); err == nil {
		err = p.deleteChunks(ctx)
	}
	if err != nil {
		return p.result, fmt.Errorf("prune %s: %w; run the command again to finish", store, err)
	}
	return p.result, nil
}

// pruner holds the state of a call of Prune.
type pruner struct {
	store  Store
	opts   Options
	newest map[string]string // the ID of the newest complete backup, by cluster ID
	result Pruned
}

// choose divides the finished backups in list into those to keep and those to delete.
func (p *pruner) choose(ctx context.Context, list []Info, keep int) error {
	if err := checkUnlocked(list); err != nil {
		return err
	}
	p.newest = map[string]string{}
	total, intact := map[string]int{}, map[string]int{} // by cluster ID
	for _, b := range list {
		switch b.State {
		case Damaged:
			return &describedError{ErrDamaged, b.Problems[0] + ", so its objects are unknown: if that persists, delete that file to give up the backup"}
		case Complete:
			p.newest[b.ClusterID] = b.ID
			total[b.ClusterID]++
		}
	}
	v := newVerifier(p.store)
	defer v.markDamage(ctx, p.opts.Warn)
	for _, b := range slices.Backward(list) {
		switch {
		case b.State != Complete:
			continue
		case intact[b.ClusterID] == keep:
			p.result.Deleted = slices.Insert(p.result.Deleted, 0, b.ID)
			continue
		}
		problems, err := v.checkStored(ctx, b.ID, p.opts.Keyring, func(fraction float64, bytes int64) {
			done := float64(intact[b.ClusterID]) + fraction
			p.opts.Progress(Progress{Phase: "verify", Bytes: bytes, Fraction: done / float64(min(keep, total[b.ClusterID]))})
		})
		switch {
		case errors.Is(err, errDeleted):
			continue
		case err != nil:
			return err
		case len(problems) > 0:
			p.opts.Warn(fmt.Sprintf("backup %s does not count towards --keep: %s", b.ID, problems[0]))
		default:
			intact[b.ClusterID]++
		}
		p.result.Kept = slices.Insert(p.result.Kept, 0, b.ID)
	}
	if len(intact) == 0 && len(p.result.Kept) > 0 {
		return &describedError{ErrDamaged, "no backup is intact"}
	}
	return nil
}

// deleteBackups performs step 1.
func (p *pruner) deleteBackups(ctx context.Context, list []Info) error {
	markers, err := listMarkers(ctx, p.store)
	if err != nil {
		return err
	}
	var names []string
	for _, m := range markers {
		cluster, err := m.cluster(ctx, p.store, p.opts.Keyring)
		if err != nil {
			return err
		}
		if string(m) < p.newest[cluster] && !slices.Contains(p.result.Kept, string(m)) {
			names = append(names, m.name())
			p.opts.Warn(fmt.Sprintf("cancelling backup %s, which was killed or has been overtaken by a later one", m))
		}
	}
	for _, b := range list {
		// A partial manifest beside a complete one would take its place, so it must go first.
		isOld := slices.Contains(p.result.Deleted, b.ID)
		if isOld || (b.State == Incomplete && b.ID < p.newest[b.ClusterID]) {
			names = append(names, manifestRef{id: b.ID}.name())
		}
		if isOld {
			names = append(names, manifestRef{b.ID, true}.name())
		}
	}
	for _, name := range names {
		if err := p.store.Delete(ctx, name); err != nil {
			return err
		}
	}
	return nil
}

// chunkFile matches the file name of a chunk. Its group is the ID of the backup that wrote it.
var chunkFile = regexp.MustCompile(`^(?:(.+)_)?[0-9a-f]{64}$`)

// deleteChunks performs steps 2 to 4. It leaves files alone that no backup can have written.
func (p *pruner) deleteChunks(ctx context.Context) error {
	var names []string
	for _, dir := range []string{chunkDir, indexDir, damagedDir} {
		files, err := p.store.List(ctx, dir)
		if err != nil {
			return err
		}
		for _, file := range slices.Sorted(maps.Keys(files)) {
			names = append(names, dir+"/"+file)
		}
	}
	needed, running, err := awaitReferences(ctx, p.store, p.opts.Keyring, p.opts.Timeout)
	if err != nil {
		return err
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		_, file, _ := strings.Cut(name, "/")
		if match := chunkFile.FindStringSubmatch(file); match != nil {
			return needed[name] || slices.Contains(running, marker(match[1]))
		}
		return !strings.HasPrefix(file, tempPrefix) || len(running) > 0
	})
	p.result.Chunks = len(names)
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(concurrency)
	for _, name := range names {
		g.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return p.store.Delete(ctx, name)
		})
	}
	return g.Wait()
}

// errChanging means that readReferences has met a backup that is starting or ending.
var errChanging = errors.New("a backup is starting or ending")

// awaitReferences performs step 3. It gives up after the timeout.
func awaitReferences(ctx context.Context, store Store, keys Keyring, timeout time.Duration) (map[string]bool, []marker, error) {
	for deadline := time.Now().Add(timeout); ; {
		isLast := time.Now().After(deadline)
		needed, running, err := readReferences(ctx, store, keys)
		if !errors.Is(err, errChanging) || isLast {
			return needed, running, err
		}
		select {
		case <-time.After(min(timeout, retryPause)):
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
}

// readReferences returns the names of the chunks that the manifests list, and the running backups.
func readReferences(ctx context.Context, store Store, keys Keyring) (needed map[string]bool, running []marker, _ error) {
	running, refs, err := listMarkersAndManifests(ctx, store)
	if err != nil {
		return nil, nil, err
	}
	needed = map[string]bool{}
	described := map[marker]bool{}
	for _, ref := range refs {
		switch m, err := ref.load(ctx, store, keys); {
		case errors.Is(err, fs.ErrNotExist):
			return nil, nil, errChanging
		case errors.Is(err, syscall.EIO): // another process may be able to read it, and build on it
			return nil, nil, fmt.Errorf("%w; delete that file if the error persists", err)
		case errors.Is(err, ErrDamaged) && !ref.complete: // no backup builds on it
		case err != nil:
			return nil, nil, err
		default:
			described[marker(m.ID)] = true
			for _, c := range m.chunks() {
				needed[c.name()] = true
				needed[c.damageMark()] = true
			}
		}
	}
	for _, m := range running {
		if !described[m] {
			return nil, nil, fmt.Errorf("%w, or was killed at that point: delete %s if that backup is not running", errChanging, m.name())
		}
	}
	runningAfter, refsAfter, err := listMarkersAndManifests(ctx, store)
	if err == nil && (!slices.Equal(running, runningAfter) || !slices.Equal(refs, refsAfter)) {
		err = errChanging
	}
	return needed, running, err
}

// listMarkersAndManifests lists the markers first. A listing may miss a manifest that is being
// replaced, but the backup's marker is then in the result.
func listMarkersAndManifests(ctx context.Context, store Store) ([]marker, []manifestRef, error) {
	markers, err := listMarkers(ctx, store)
	if err != nil {
		return nil, nil, err
	}
	refs, err := listManifests(ctx, store)
	return markers, refs, err
}
