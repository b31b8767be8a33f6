package engine

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
)

// loadTree sets r.tree to the newest state that a manifest or the mirror describes, and judges
// whether that state is the last one. It returns the state's Set.
func (r *repairer) loadTree() (*manifest.Set, error) {
	db := r.db
	closed, err := db.readCloseRecord()
	if err != nil {
		return nil, err
	}
	if err := r.loadManifests(closed); err != nil {
		return nil, err
	}
	r.complete = r.tree.Set != nil && r.tree.Damage == nil
	name := filename.Base(filename.Mirror, 0)
	if r.dir.Has(filename.Mirror) {
		mirror, err := manifest.Salvage(db.fs, db.dir, name, r.db.orders...)
		if err != nil {
			return nil, err
		}
		// A mirror is stale if RocksDB or an older Cambium has started another manifest.
		same := mirror.Set != nil && r.tree.Set != nil && mirror.FirstFileNum == r.tree.FirstFileNum && mirror.State[0].DBID == r.tree.State[0].DBID
		switch {
		case same && mirror.Set.Edits() == r.tree.Set.Edits():
			r.confirmed = r.complete
		case same && mirror.Set.Edits() > r.tree.Set.Edits():
			if r.complete {
				r.lostEdits()
			}
			fallthrough
		case mirror.Set != nil && (r.tree.Set == nil || (r.treeIsStale && mirror.FirstFileNum > r.tree.FirstFileNum)):
			r.tree, r.treeFile, r.complete = mirror, name, false
		}
	}
	if r.tree.Set == nil {
		order, err := r.storedOrder(DefaultFamily, "")
		if err != nil {
			return nil, err
		}
		r.tree = &manifest.Salvaged{State: manifest.State{manifest.Family{Order: order}.AddEdit()}}
		return manifest.Empty(db.fs, db.dir, order)
	}
	r.lastSeq = r.tree.Set.LastSeq()
	r.applyCloseRecord(closed)
	for _, id := range slices.Sorted(maps.Keys(r.tree.UnknownOrders)) {
		if !r.hasLostDrop(id) {
			return nil, r.tree.UnknownOrders[id]
		}
	}
	return r.tree.Set, nil
}

// loadManifests sets r.tree from the manifest that CURRENT names. If that is unreadable, it uses
// the newest readable one.
func (r *repairer) loadManifests(closed sidecar.CloseRecord) error {
	db, current := r.db, filename.Base(filename.Current, 0)
	nums := slices.Clone(r.dir.Nums[filename.Manifest])
	slices.Reverse(nums)
	num, err := filename.ReadCurrent(db.fs, db.dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		r.problem(errors.New("CURRENT is missing"))
	case isRepairable(err):
		r.problem(err)
		r.setAside(current)
	case err != nil:
		return err
	case !slices.Contains(nums, num):
		r.problem(errors.New("CURRENT names " + filename.Base(filename.Manifest, num) + ", which is missing"))
	case num < closed.Manifest && slices.Contains(nums, closed.Manifest):
		r.problem(errors.New("CURRENT names an older manifest than the one that was closed"))
		r.setAside(current)
	default:
		nums = slices.Insert(slices.DeleteFunc(nums, func(n uint64) bool { return n == num }), 0, num)
	}
	r.tree, r.treeFile = &manifest.Salvaged{}, filename.Base(filename.Manifest, num)
	if num == 0 {
		r.treeFile = current
	}
	for _, n := range nums {
		name := filename.Base(filename.Manifest, n)
		s, err := manifest.Salvage(db.fs, db.dir, name, r.db.orders...)
		if err != nil {
			return err
		}
		if s.Damage != nil {
			r.problem(s.Damage)
			r.setAside(name)
		}
		if s.Set != nil {
			r.tree, r.treeFile, r.treeIsStale = s, name, n != num
			break
		}
	}
	return r.preferNewestManifest()
}

// preferNewestManifest handles a CURRENT and a manifest that were put back from an older copy. If
// r.tree lacks files, it switches to the newest manifest, provided that this one lacks none.
func (r *repairer) preferNewestManifest() error {
	name := filename.Base(filename.Manifest, r.dir.Newest(filename.Manifest))
	if r.tree.Set == nil || r.treeIsStale || r.treeFile == name || r.hasFilesOf(r.tree) {
		return nil
	}
	s, err := manifest.Salvage(r.db.fs, r.db.dir, name, r.db.orders...)
	if err != nil || s.Set == nil || s.Damage != nil || s.Set.DBID() != r.tree.Set.DBID() || !r.hasFilesOf(s) {
		return err
	}
	r.problem(errors.New("CURRENT names " + r.treeFile + ", but the files belong to the newer " + name))
	r.setAside(r.treeFile)
	r.tree, r.treeFile, r.treeIsStale = s, name, true
	return nil
}

// hasFilesOf reports whether the tables, the blob files and the first WAL segment of s exist.
func (r *repairer) hasFilesOf(s *manifest.Salvaged) bool {
	names := stateFiles(s.State...)
	if s.Set.LogExists() {
		names = append(names, filename.Base(filename.Log, s.Set.LogNum()))
	}
	return !slices.ContainsFunc(names, func(name string) bool { return !r.exists(name) })
}

// lostEdits reports that the manifest ends too early, although none of its records is damaged.
func (r *repairer) lostEdits() {
	r.problem(errors.New(r.treeFile + " has lost its last edits"))
	r.setAside(r.treeFile)
	r.complete = false
}

func (r *repairer) usesMirror() bool { return r.treeFile == filename.Base(filename.Mirror, 0) }

// mirrorIsAhead reports whether the mirror has committed edits that the manifest lacks, and all of
// their files exist. After a crash, Check takes such a loss for an interrupted write.
func (r *repairer) mirrorIsAhead() bool {
	return r.usesMirror() && !slices.ContainsFunc(stateFiles(r.tree.State...), func(name string) bool { return !r.exists(name) })
}

// applyCloseRecord uses the record of a clean close as evidence, if it belongs to r.tree.
func (r *repairer) applyCloseRecord(c sidecar.CloseRecord) {
	set := r.tree.Set
	if c.DBID != set.DBID() {
		return
	}
	if c.Log >= set.LogNum() {
		r.closed = c
	}
	// Any writer that has opened the database since has left a file with a higher number.
	highest := max(r.dir.Newest(filename.Table), r.dir.Newest(filename.Log), r.dir.Newest(filename.Options))
	reopened := highest >= *r.tree.State[0].NextFileNum && highest > c.Log
	switch {
	case c.Manifest+1 != r.tree.FirstFileNum && c.Manifest+2 != r.tree.FirstFileNum:
		// The record is about another manifest. A manifest's FirstFileNum is its own number plus 1,
		// or plus 2 if a new IDENTITY file took a number in between.
	case c.Edits > set.Edits() && r.complete:
		r.lostEdits()
	case c.Edits == set.Edits() && !reopened:
		r.complete, r.confirmed = true, true
	}
}

// chooseTables fills r.tables with the tables of r.tree, and with those other tables that a lost
// edit may have added. It verifies all of them.
func (r *repairer) chooseTables(walErr error) error {
	known := map[uint64]bool{}
	var missing []*repairTable
	for _, t := range r.treeTables() {
		present, err := r.verifyKnownTable(t)
		if err != nil {
			return err
		}
		if present {
			r.tables, known[t.Num] = append(r.tables, t), true
			continue
		}
		missing = append(missing, t)
	}
	unknown := slices.DeleteFunc(slices.Clone(r.dir.Nums[filename.Table]), func(num uint64) bool { return known[num] })
	if r.guessing = r.mustGuess(walErr, unknown); r.guessing {
		r.merging = true
		r.addRange(nil, nil, nil, r.treeFile, lostTree)
	}
	for _, t := range missing {
		r.addRange(t.family, t.Smallest.User, t.Order.End(t.Largest), filename.Base(filename.Table, t.Num), lostTable)
	}
	if r.confirmed {
		return nil // the other tables are obsolete or were never committed
	}
	for _, num := range unknown {
		name := filename.Base(filename.Table, num)
		r.setAside(name)
		t, err := r.verifyUnknownTable(num)
		if err != nil {
			return err
		}
		if t == nil || !r.mayBeLive(t, missing) {
			continue
		}
		r.tables, r.merging = append(r.tables, t), true
		if !r.guessing {
			r.addRange(t.family, t.Smallest.User, t.Order.End(t.Largest), name, lostPlace)
		}
	}
	if r.orderErr != nil && r.hasOnlyDefaultFamily() && !r.isDefaultOrderConfirmed() {
		return r.orderErr
	}
	return nil
}

// treeTables returns the tables of r.tree.
func (r *repairer) treeTables() (tables []*repairTable) {
	for _, e := range r.tree.State {
		for _, a := range e.Added {
			tables = append(tables, &repairTable{Table: a.Table, family: r.db.families.byID(e.ColumnFamily), level: a.Level, rank: a.Table.Num, inTree: true})
		}
	}
	return tables
}

// mustGuess reports whether r.tree may have lost edits that flushed WAL records. Those records can
// be in any unknown table, or in one that has been lost too.
func (r *repairer) mustGuess(walErr error, unknown []uint64) bool {
	set := r.tree.Set
	switch {
	case set == nil:
		return true
	case r.confirmed:
		return false
	case set.LogExists(), errors.Is(walErr, errMissingWrites):
		return walErr != nil
	}
	// RocksDB's WAL does not show whether it is complete, and not all of its writes are logged.
	if r.complete {
		return r.treeIsStale && slices.Max(append(unknown, 0)) >= r.tree.FirstFileNum
	}
	logs := r.dir.Nums[filename.Log]
	walMoved := !slices.Contains(logs, set.LogNum()) && r.dir.Newest(filename.Log) > set.LogNum()
	return walErr != nil || walMoved || len(unknown) > 0
}

// mayBeLive reports whether a table that is not in r.tree may hold data that r.tree lacks. missing
// lists the tables of r.tree that do not exist.
func (r *repairer) mayBeLive(t *repairTable, missing []*repairTable) bool {
	replaces := func(m *repairTable) bool { return m.family == t.family && m.Overlaps(t.Smallest.User, t.Largest.User) }
	switch {
	case r.tree.Deleted[t.Num]:
		return false
	case r.guessing || slices.ContainsFunc(missing, replaces):
		return true
	}
	// An ingest is not in the WAL. Its table may have been compacted since.
	return !r.complete && ((t.unknownSeq && t.Num >= r.tree.FirstFileNum) || t.Num >= *r.tree.State[0].NextFileNum)
}

// guessIngestSeqs assigns sequence numbers to the ingested tables whose number was only in a lost
// edit. Such a table is newer than the entries of all tables with lower file numbers. If its ingest
// had to flush the memtable, it is also newer than that flush, and an unused number follows it.
func (r *repairer) guessIngestSeqs() {
	slices.SortFunc(r.tables, func(a, b *repairTable) int { return cmp.Compare(a.Num, b.Num) })
	tableWithSeq := func(seq uint64) int {
		return slices.IndexFunc(r.tables, func(t *repairTable) bool {
			return !t.unknownSeq && 0 < t.SmallestSeq && t.SmallestSeq <= seq && seq <= t.LargestSeq
		})
	}
	var older uint64
	for _, t := range r.tables {
		if t.unknownSeq {
			seq := older + 1
			if i := tableWithSeq(seq); i >= 0 {
				if next := r.tables[i].LargestSeq + 1; next <= r.lastSeq && tableWithSeq(next) < 0 {
					seq = next
				}
			}
			(&externalTable{table: t.Table}).setSeq(seq)
			t.unknownSeq = false
		}
		older = max(older, t.LargestSeq)
	}
	r.lastSeq = max(r.lastSeq, older)
	for _, t := range r.tables { // a later repair must not take a new write for one that t has flushed
		r.lastSeq = max(r.lastSeq, t.lineage.FlushedSeq)
	}
}
