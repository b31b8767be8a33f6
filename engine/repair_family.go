package engine

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"

	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/manifest"
)

// storedOrder returns the order of a column family that the manifest has lost. name is the
// comparator that one of its tables records, or empty.
func (r *repairer) storedOrder(family, name string) (*ikey.Order, error) {
	if opts := r.db.opts.forFamily(family); name == "" && opts != nil && opts.Comparator != nil {
		name = opts.Comparator.Name
	}
	name = cmp.Or(name, r.db.storedOptions.family(family).get(keyComparator))
	order, ok := ikey.FindOrder(name, r.db.orders)
	if !ok {
		return nil, errorf(ErrUnsupported, "column family %q uses the comparator %q: repair it from a program that supplies it", family, name)
	}
	return order, nil
}

// recoverListedFamilies recreates the column families that the OPTIONS file lists, but whose
// creation the manifest has lost.
func (r *repairer) recoverListedFamilies() error {
	if r.confirmed || r.db.storedOptions.damage != nil {
		return nil
	}
	for _, s := range r.db.storedOptions.sections {
		if id, err := strconv.ParseUint(s.get(keyID), 10, 32); err == nil {
			if _, err := r.familyWithID(uint32(id), s.family, ""); err != nil {
				return err
			}
		}
	}
	return nil
}

// repeatLostDrops removes the column families whose drop the manifest has lost. Their files are
// gone, and so are their merge operators.
func (r *repairer) repeatLostDrops() {
	db := r.db
	for _, f := range db.allFamilies()[1:] {
		if !r.complete && db.storedOptions.showsDrop(f.meta.ID) {
			r.addRange(f, nil, nil, r.treeFile, lostDrop)
			r.tree.State = slices.DeleteFunc(r.tree.State, func(e *manifest.Edit) bool { return e.ColumnFamily == f.meta.ID })
			db.removeFamily(f)
		}
	}
}

// replaceDamagedOptions supersedes a damaged OPTIONS file by one with the settings that were still
// readable. If that loses a merge operator, Open asks for it.
func (r *repairer) replaceDamagedOptions() error {
	db := r.db
	if db.storedOptions.damage == nil {
		return nil
	}
	db.storedOptions = &optionsFile{}
	return db.saveOptions(db.allFamilies(), db.set.NewFileNum)
}

// showsDrop reports whether o proves that a column family that once existed has been dropped. The
// engine lists the ID of a family before it creates it. RocksDB lists no IDs.
func (o *optionsFile) showsDrop(id uint32) bool {
	if o.damage != nil || o.family(DefaultFamily) == nil {
		return false
	}
	for _, s := range o.sections {
		listed, err := strconv.ParseUint(s.get(keyID), 10, 32)
		if err == nil && listed == uint64(id) {
			return false
		}
		if err != nil && s.kind == familySectionKind { // a section without an ID could be the family's
			return false
		}
	}
	return true
}

// familyWithID returns a column family, or nil if it has been dropped. If the manifest has never
// had the family, familyWithID recreates it with the given name and comparator, which may be empty.
func (r *repairer) familyWithID(id uint32, name, comparator string) (*Family, error) {
	db := r.db
	if f := db.family(id); f != nil || id <= db.set.MaxColumnFamily() || db.storedOptions.showsDrop(id) {
		return f, nil
	}
	order, err := r.storedOrder(name, comparator)
	if err != nil {
		return nil, err
	}
	if name == "" {
		name = fmt.Sprintf("recovered-%d", id)
	}
	for db.familyNamed(name) != nil { // a dropped family had the same name
		name = fmt.Sprintf("%s-recovered-%d", name, id)
	}
	r.problem(fmt.Errorf("the manifest has lost column family %q", name))
	return db.loadFamily(manifest.Family{ID: id, Name: name, Order: order})
}

// familyOfTable returns the column family of a table that is not in r.tree. It returns nil if that
// family has been dropped, or cannot be determined.
func (r *repairer) familyOfTable(c *tableContents) (f *Family, err error) {
	p, name := &c.properties, filename.Base(filename.Table, c.points.Num)
	switch {
	case p.ColumnFamilyName != "":
		f, err = r.familyWithID(uint32(p.ColumnFamilyID), p.ColumnFamilyName, p.Comparator)
	case r.hasOnlyDefaultFamily():
		f = r.db.defaultFamily // leaveOutUnnamedTables may revise this
	case !r.tree.Deleted[c.points.Num]:
		r.addRange(nil, nil, nil, name, lostFamily)
	}
	if f != nil && f.meta.Order.Name() != c.points.Order.Name() {
		return nil, errorf(ErrUnsupported, "%s uses the comparator %q, but column family %q has %q: pass the right one in the options",
			name, c.points.Order.Name(), f.meta.Name, f.meta.Order.Name())
	}
	return f, err
}

// leaveOutUnnamedTables removes the tables that familyOfTable assumed to be in the default family,
// if a later table or a WAL record has revealed another family.
func (r *repairer) leaveOutUnnamedTables() {
	if r.hasOnlyDefaultFamily() {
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
	isOther := func(s *optionsSection) bool { return s.kind == familySectionKind && s.family != DefaultFamily }
	return len(r.db.allFamilies()) == 1 && r.db.set.MaxColumnFamily() == 0 && !slices.ContainsFunc(r.db.storedOptions.sections, isOther)
}
