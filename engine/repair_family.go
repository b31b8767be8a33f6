package engine

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/optionsfile"
)

// storedOrder returns the order of a column family that the manifest has lost. name is the
// comparator that one of its tables records, or empty.
func (r *repairer) storedOrder(family, name string) (*ikey.Order, error) {
	file := r.db.optionsFiles.intact()
	section := file.Family(family)
	stored := section.Get(optionsfile.KeyComparator)
	if section != nil && file.Own {
		stored = cmp.Or(stored, ikey.Bytewise.Name())
	}
	if opts := r.db.opts.forFamily(family); name == "" && opts != nil && opts.Comparator != nil {
		name = opts.Comparator.Name
		if stored != "" && stored != name && file.Damage == nil {
			return nil, errorf(ErrUnsupported, "the OPTIONS file has the comparator %q for column family %q, not %q: "+
				"pass the right one in the options, or move OPTIONS-* and CAMBIUM-OPTIONS away if they are wrong, "+
				"and then pass the merge operators too, because those files record them", stored, family, name)
		}
	}
	name = cmp.Or(name, stored)
	order, ok := ikey.FindOrder(name, r.db.orders)
	if !ok {
		return nil, errorf(ErrUnsupported, "column family %q uses the comparator %q: repair it from a program that supplies it", family, name)
	}
	return order, nil
}

// recoverListedFamilies recreates the column families that the OPTIONS file lists, but whose
// creation the manifest has lost.
func (r *repairer) recoverListedFamilies() error {
	if r.confirmed || r.db.optionsFiles.stored.Damage != nil {
		return nil
	}
	for _, s := range r.db.optionsFiles.stored.Sections {
		if id, err := strconv.ParseUint(s.Get(optionsfile.KeyID), 10, 32); err == nil {
			if _, err := r.familyWithID(uint32(id), s.Family, ""); err != nil {
				return err
			}
		}
	}
	return nil
}

// repeatLostDrops removes the column families whose drop the manifest has lost. Their files are
// gone, and so are their merge operators. It fails if a remaining family lacks its comparator.
// loadTree misses that case, because CheckComplete may reject the OPTIONS file afterwards.
func (r *repairer) repeatLostDrops() error {
	for _, f := range r.db.families.all() {
		if r.hasLostDrop(f.meta.ID) {
			r.addRange(f, nil, nil, r.treeFile, lostDrop)
			r.tree.State = slices.DeleteFunc(r.tree.State, func(e *manifest.Edit) bool { return e.ColumnFamily == f.meta.ID })
			r.db.families.remove(f)
		} else if err := r.tree.UnknownOrders[f.meta.ID]; err != nil {
			return err
		}
	}
	return nil
}

// hasLostDrop reports whether a family of r.tree was dropped by an edit that has been lost.
func (r *repairer) hasLostDrop(id uint32) bool {
	return id != 0 && !r.complete && r.db.optionsFiles.intact().ShowsDrop(id)
}

// replaceLostOptions reports a damaged OPTIONS file. If that file is damaged or missing, the repair
// continues with its copy.
func (r *repairer) replaceLostOptions() {
	db, o := r.db, r.db.optionsFiles.stored
	if o.Damage != nil {
		r.problem(o.Damage)
		r.setAside(o.Name)
	}
	if db.optionsFiles.intact() != o {
		db.optionsFiles.stored = &optionsfile.File{Index: db.optionsFiles.own.Index, Own: true, NeedsRewrite: true}
	}
}

// hasLostOperator reports whether f has merge operands, but neither an operator nor a record of it.
func (f *Family) hasLostOperator() bool {
	return f.lacksOperator.Load() && f.settings.mergeText == "" && !f.settings.mergeLost
}

// saveOptions records the recreated families and the lost merge operators. It supersedes a damaged
// OPTIONS file by one with the settings that were still known.
func (r *repairer) saveOptions() error {
	db, lost := r.db, false
	for _, f := range db.families.all() {
		if f.hasLostOperator() {
			f.settings.mergeLost, lost = true, true
		}
	}
	switch o := db.optionsFiles.stored; {
	case o.Damage != nil:
		db.optionsFiles.stored = &optionsfile.File{NeedsRewrite: true}
	case !o.Own && !lost:
		return nil // the next open has to check RocksDB's tables first
	}
	return db.optionsFiles.save(db.families.all(), db.set.NewFileNum)
}

// unplacedFamilies returns the families that RocksDB's OPTIONS file lists and the repair has not
// found yet. The file has no IDs, but lists the families in ascending order of ID. Each group holds
// the names that the file lists between two families whose IDs are known.
func (r *repairer) unplacedFamilies() (groups []familyNames) {
	if r.confirmed || r.db.optionsFiles.stored.Damage != nil {
		return nil
	}
	groups = []familyNames{{before: math.MaxUint32}}
	for _, s := range r.db.optionsFiles.stored.Sections {
		if s.Kind != optionsfile.FamilySectionKind || s.Get(optionsfile.KeyID) != "" {
			continue
		}
		last := &groups[len(groups)-1]
		if f := r.db.families.named(s.Family); f != nil {
			last.before = f.meta.ID
			groups = append(groups, familyNames{after: f.meta.ID, before: math.MaxUint32})
		} else {
			last.names = append(last.names, s.Family)
		}
	}
	return groups
}

// familyNames lists families whose IDs lie in (after, before), in ascending order of ID.
type familyNames struct {
	after, before uint32
	names         []string
}

// isConsecutive reports whether there is a name for each ID in the range, so that no family in it
// has been dropped. An open range ends at highest, the highest known ID, or later.
func (g familyNames) isConsecutive(highest uint32) bool {
	if g.before == math.MaxUint32 {
		return int64(highest)-int64(g.after) <= int64(len(g.names))
	}
	return int64(g.before-1)-int64(g.after) == int64(len(g.names))
}

// nameFamiliesOfWAL recreates the families that only the WAL and RocksDB's OPTIONS file mention.
// seen has the IDs in the WAL, ascending. It pairs them with the names unless their numbers show
// that a family has been dropped.
func (r *repairer) nameFamiliesOfWAL(seen []uint32) (err error) {
	for _, g := range r.unplacedFamilies() {
		ids := slices.DeleteFunc(slices.Clone(seen), func(id uint32) bool {
			return id <= max(g.after, r.db.set.MaxColumnFamily()) || id >= g.before || r.db.families.byID(id) != nil
		})
		for i, id := range ids {
			switch {
			case len(ids) == len(g.names):
				_, err = r.familyWithID(id, g.names[i], "")
			case g.isConsecutive(ids[len(ids)-1]):
				r.problem(fmt.Errorf("the WAL's column family %d is assumed to be %q, which is wrong if an earlier one was dropped", id, g.names[id-g.after-1]))
				_, err = r.familyWithID(id, g.names[id-g.after-1], "")
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// recoverEmptyFamilies recreates the families that only RocksDB's OPTIONS file mentions.
func (r *repairer) recoverEmptyFamilies() error {
	if !r.guessing {
		return nil
	}
	for _, g := range r.unplacedFamilies() {
		for _, name := range g.names {
			all := r.db.families.all()
			id := 1 + max(r.db.set.MaxColumnFamily(), all[len(all)-1].meta.ID)
			if _, err := r.familyWithID(id, name, ""); err != nil {
				return err
			}
		}
	}
	return nil
}

// familyWithID returns a column family, or nil if it has been dropped. If the manifest has never
// had the family, familyWithID recreates it with the given name and comparator, which may be empty.
func (r *repairer) familyWithID(id uint32, name, comparator string) (*Family, error) {
	db := r.db
	if f := db.families.byID(id); f != nil || id <= db.set.MaxColumnFamily() || db.optionsFiles.stored.ShowsDrop(id) {
		return f, nil
	}
	order, err := r.storedOrder(name, comparator)
	if err != nil {
		return nil, err
	}
	if name == "" {
		name = fmt.Sprintf("recovered-%d", id)
	}
	for db.families.named(name) != nil { // a dropped family had the same name
		name = fmt.Sprintf("%s-recovered-%d", name, id)
	}
	r.problem(fmt.Errorf("the manifest has lost column family %q", name))
	return db.loadFamily(manifest.Family{ID: id, Name: name, Order: order})
}

// familyOfTable returns the column family of a table that is not in r.tree. It returns nil if that
// family has been dropped, or cannot be determined.
func (r *repairer) familyOfTable(c *tableContents) (*Family, error) {
	p, name := &c.properties, filename.Base(filename.Table, c.points.Num)
	if p.ColumnFamilyName != "" {
		f, err := r.familyWithID(uint32(p.ColumnFamilyID), p.ColumnFamilyName, p.Comparator)
		if f == nil {
			return nil, err
		}
		if err := checkTableOrder(&c.points, f); err != nil {
			return nil, err
		}
		return f, nil
	}
	if r.hasOnlyDefaultFamily() {
		err := checkTableOrder(&c.points, r.db.defaultFamily)
		if err == nil {
			return r.db.defaultFamily, nil // leaveOutUnnamedTables may revise this
		}
		r.orderErr = err // either the options are wrong, or the table's family is lost
	}
	if !r.tree.Deleted[c.points.Num] {
		r.addRange(nil, nil, nil, name, lostFamily)
	}
	return nil, nil
}

// checkTableOrder returns ErrUnsupported if t and f have different comparators.
func checkTableOrder(t *manifest.Table, f *Family) error {
	if t.Order.Name() == f.meta.Order.Name() {
		return nil
	}
	return errorf(ErrUnsupported, "%s uses the comparator %q, but column family %q has %q: pass the right one in the options",
		filename.Base(filename.Table, t.Num), t.Order.Name(), f.meta.Name, f.meta.Order.Name())
}

// isDefaultOrderConfirmed reports whether the manifest, an intact OPTIONS file or a table that
// names the default family has the comparator that the repair uses for that family.
func (r *repairer) isDefaultOrderConfirmed() bool {
	f := r.db.defaultFamily
	if section := r.db.optionsFiles.stored.Family(DefaultFamily); section != nil && r.db.optionsFiles.stored.Damage == nil {
		if order, ok := ikey.FindOrder(section.Get(optionsfile.KeyComparator), r.db.orders); ok && order.Name() == f.meta.Order.Name() {
			return true
		}
	}
	return r.tree.Set != nil || slices.ContainsFunc(r.tables, func(t *repairTable) bool { return t.family == f && !t.unnamed })
}

// leaveOutUnnamedTables removes the tables that familyOfTable assumed to be in the default family,
// if another table or a WAL record has revealed another family.
func (r *repairer) leaveOutUnnamedTables() {
	if r.hasOnlyDefaultFamily() && r.orderErr == nil {
		return
	}
	r.tables = slices.DeleteFunc(r.tables, func(t *repairTable) bool {
		if t.unnamed {
			r.addRange(nil, nil, nil, filename.Base(filename.Table, t.Num), lostFamily)
		}
		return t.unnamed
	})
}

// hasOnlyDefaultFamily reports whether nothing shows that another column family has ever existed.
func (r *repairer) hasOnlyDefaultFamily() bool {
	isOther := func(s *optionsfile.Section) bool {
		return s.Kind == optionsfile.FamilySectionKind && s.Family != DefaultFamily
	}
	return len(r.db.families.all()) == 1 && r.db.set.MaxColumnFamily() == 0 && !slices.ContainsFunc(r.db.optionsFiles.stored.Sections, isOther)
}
