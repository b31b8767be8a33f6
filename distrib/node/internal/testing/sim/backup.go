package sim

import (
	"bytes"
	"context"
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// This file makes incremental backups under the scenario's load and faults, as kvctl does. It then
// restores the last one into a second cluster, which has faults but no clients.

func hasBackup(seed uint64) bool { return seed%6 == 1 }

// backupRun is a backup in progress, or a finished one.
type backupRun struct {
	*listing
	records     []*api.BackupRecord
	base        []*api.BackupRecord // the records of the previous backup
	unavailable map[string]bool
}

// newBackup returns a backup that builds on previous, unless that is nil.
func (w *world) newBackup(previous *backupRun) *backupRun {
	b := &backupRun{listing: w.newListing("a backup"), unavailable: map[string]bool{}}
	if previous != nil {
		b.base = previous.records
	}
	return b
}

// backUpLateWrite delivers a write with an old timestamp between two backups, as a hint does after
// a long outage. The second backup must have it, although one owner does not. The cluster must have
// no clients.
func (w *world) backUpLateWrite() {
	first := w.newBackup(nil)
	if len(w.keys) == 0 || !w.runUnderFaults("a backup", first.export(w)) {
		return
	}
	key := w.keys[w.rng.IntN(len(w.keys))]
	id := distrib.OpID{0xff}
	late := distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: math.MaxUint32}, Counter: 1}, Value: distrib.Value{Data: id[:], Time: 1}}
	owners := w.owners(key)
	stale := owners[w.rng.IntN(len(owners))]
	for _, n := range owners {
		if n != stale || len(owners) < numOwners {
			must(n.process.Data.Merge(key, core.Record{late}, core.SyncNow))
		}
	}
	second := w.newBackup(first)
	if w.runUnderFaults("an incremental backup", second.export(w)) && !slices.Contains(second.values[string(key)], id) {
		w.history.violation(w, "%q: an incremental backup lacks a write that arrived late", key)
	}
}

// backupLoop makes backups until the load ends. Each builds on the previous one, so delayed writes,
// hints and repairs change keys between them.
func (w *world) backupLoop(c *client) {
	c.busy = true
	w.after(w.between(0, w.loadDuration/8), func() {
		b := w.newBackup(w.backup)
		w.prepareBackup(b, w.presentNodes(), func() {
			w.runCommands(func() {
				b.hasHinted = len(b.unavailable) <= numOwners/2
				w.finishListing(b.listing)
				w.backup = b
				c.busy = false
				if !w.loadStopped() {
					w.backupLoop(c)
				}
			}, b.export(w))
		})
	})
}

// prepareBackup asks each of the nodes once to deliver its hints.
func (w *world) prepareBackup(b *backupRun, nodes []*node, done func()) {
	if len(nodes) == 0 {
		done()
		return
	}
	w.callNode(nodes[0], func(ctx context.Context, p *process) error {
		r, err := p.Backup.Prepare(ctx, &api.PrepareRequest{})
		b.noteUnavailable(r.GetUnavailable()...)
		return err
	}, func(err error) {
		if err != nil {
			b.noteUnavailable(nodes[0].name())
		}
		w.prepareBackup(b, nodes[1:], done)
	})
}

func (b *backupRun) noteUnavailable(names ...string) {
	for _, name := range names {
		b.unavailable[name] = true
	}
}

// export returns the command that exports the next page.
func (b *backupRun) export(w *world) command {
	q := &api.ExportRequest{ClusterId: w.meta.topology.ClusterID, From: make([]byte, 16), Last: math.MaxUint64}
	for _, r := range b.base {
		q.Known = append(q.Known, r.Fingerprint)
	}
	if len(b.base) > 0 {
		q.Through = b.base[w.rng.IntN(len(b.base))].Key
	}
	return func(ctx context.Context, p *process) error {
		page, err := p.Backup.Export(ctx, q)
		if err != nil {
			return err
		}
		b.noteUnavailable(page.Unavailable...)
		for i, unchanged := range page.Unchanged {
			if unchanged {
				page.Records = append(page.Records, b.base[i])
			}
		}
		slices.SortFunc(page.Records, func(a, b *api.BackupRecord) int { return core.CompareKeys(a.Key, b.Key) })
		for _, r := range page.Records {
			b.records = append(b.records, r)
			var values []distrib.OpID
			for _, s := range r.Siblings {
				if hasValue(s) { // an eventual write has its ID only in its value
					values = append(values, opOf(slices.Concat(s.Value, s.OpId)))
				}
			}
			b.add(w, r.Key, values)
		}
		if len(page.Next) == 0 {
			return nil
		}
		q.From, q.After = page.Next, page.After
		if bytes.Equal(q.After, q.Through) {
			q.Through = nil
		}
		return errMorePages
	}
}

// hasValue reports whether s is not a tombstone. A collection also sets Deleted.
func hasValue(s *api.BackupSibling) bool { return !s.Deleted || s.Type != api.ValueType_STRING }

// restoreRun is the restore of a backup into a second cluster.
type restoreRun struct {
	*world
	records []*api.BackupRecord // as in an api.ImportRequest
	into    *core.Namespace     // nil for a restore into the whole cluster
}

// restoreBackup restores the backup of w, and checks every replica. Half of the restores go into a
// new namespace, which is then dropped.
func (w *world) restoreBackup() {
	r := restoreRun{world: newWorld(Options{Seed: w.rng.Uint64(), Log: w.log})}
	r.coverage = w.coverage
	r.unobserved, r.clients, r.keys, r.tokens, r.coldKeys = true, nil, nil, nil, 0
	if w.chance(500) {
		r.into = &core.Namespace{Name: "copy"}
	}
	for _, record := range w.backup.records {
		stored := record.Key
		namespace, key := core.SplitStored(stored)
		if r.into != nil {
			namespace, stored = r.into.Name, r.into.Stored(key)
		}
		r.records = append(r.records, &api.BackupRecord{Namespace: namespace, Key: key, Siblings: record.Siblings})
		r.keys, r.tokens = append(r.keys, stored), append(r.tokens, ring.TokenOf(stored))
	}
	r.startCluster(true)
	r.remedies.forcesNeedlessly = false
	r.followRunbook()
	if r.runUnderFaults("the restore", r.commands()...) {
		r.compare()
		w.stats.Restores++
		if r.into != nil {
			r.dropNamespace()
		} else {
			r.backUpLateWrite()
		}
	}
	r.killAll()
	w.trace("restored", r.hash.Sum64(), 0)
	w.history.violations = append(w.history.violations, r.history.violations...)
}

// commands returns the calls of a restore. Some of them succeed, but their replies are lost.
func (r restoreRun) commands() []command {
	const id = "backup"
	begin := &api.BeginRestoreRequest{BackupId: id}
	if r.into != nil {
		begin.IntoNamespace, begin.Namespaces = true, []*api.Namespace{{Name: r.into.Name}}
	}
	lossy := func(_ any, err error) error {
		if err == nil && r.chance(100) {
			return errBroken
		}
		return err
	}
	var begun *api.BeginRestoreResponse
	list := []command{func(ctx context.Context, p *process) error {
		reply, err := p.Backup.BeginRestore(ctx, begin)
		if err == nil {
			begun = reply
		}
		return lossy(reply, err)
	}}
	for page := range slices.Chunk(r.records, 2) {
		list = append(list, func(ctx context.Context, p *process) error {
			err := lossy(p.Backup.Import(ctx, &api.ImportRequest{BackupId: id, RestoreId: begun.RestoreId, Records: page}))
			if err == nil && r.chance(200) {
				r.after(0, func() { r.injectUnlessHealing(powerCut, p.n) })
			}
			return err
		})
	}
	return append(list, func(ctx context.Context, p *process) error {
		return lossy(p.Backup.AdvanceRestore(ctx, &api.AdvanceRestoreRequest{BackupId: id, RestoreId: begun.RestoreId, Done: true}))
	})
}

// compare checks that each owner of each key has exactly the backup's values that never expire.
func (r restoreRun) compare() {
	for i, key := range r.keys {
		var want [][]byte
		for _, s := range r.records[i].Siblings {
			if hasValue(s) && s.ExpiresMs == 0 {
				want = append(want, s.Value)
			}
		}
		for _, n := range r.owners(key) {
			var got [][]byte
			r.history.of(string(key)).checkTypes(r.world, must(n.data(key)))
			for _, s := range must(n.data(key)) {
				if !s.Value.Deleted && s.Value.Expires == 0 {
					got = append(got, s.Value.Data)
				}
			}
			if !slices.EqualFunc(got, want, bytes.Equal) {
				r.history.violation(r.world, "%q: after the restore, %s has the values %.32x, but the backup has %.32x", key, n.name(), got, want)
			}
		}
	}
}

// dropNamespace drops the restored namespace under faults, and checks that no disk keeps its keys.
func (r restoreRun) dropNamespace() {
	wait := func(ctx context.Context, p *process) error { return sched.Sleep(ctx, scheduler{p}, time.Second) }
	drop := func(ctx context.Context, p *process) error {
		return p.UpdateTopology(ctx, func(t *core.Topology) *core.Topology {
			next, _ := t.WithoutNamespace(r.into.Name) // nil if an earlier attempt has dropped it
			return next
		})
	}
	if r.runUnderFaults("the drop of a namespace", wait, drop, wait, wait) {
		r.awaitReclaimed(r.keys)
	}
}
