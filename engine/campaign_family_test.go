package engine_test

import (
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/engine"
)

// toggle creates or drops a column family.
func (tr *trial) toggle(name string) {
	if !tr.synced("Sync", tr.db.Sync()) {
		return
	}
	var do func(*engine.DB) error
	tr.write("CreateFamily or DropFamily", true, func(kv keyValues) { do = toggleFamily(kv, name) }, func() error { return do(tr.db) })
}

// writeFamilies writes to all column families with a batch, and then with a transaction, which has
// the given sync policy. It does nothing if there is only the default family.
func (tr *trial) writeFamilies(sync engine.Sync) {
	if len(familiesIn(tr.want())) == 0 {
		return
	}
	var w familyWrite
	change := func(kv keyValues) { w = writeToFamilies(kv, len(tr.history), tr.value(400)) }
	tr.write("Apply", false, change, func() error { return w.apply(tr.db, engine.SyncNone) })
	tr.write("Update", sync == engine.SyncPerWrite, change, func() error { return w.update(tr.db, sync) })
}

// changeFamilies drops a family that has data in tables and in the WAL, and then reuses its name.
func (tr *trial) changeFamilies() {
	tr.toggle("lists")
	tr.toggle("reverse")
	tr.writeFamilies(engine.SyncPerWrite)
	tr.flush()
	tr.writeFamilies(engine.SyncNone)
	tr.toggle("lists")
	tr.toggle("lists")
	tr.writeFamilies(engine.SyncPerWrite)
}

// checkFamilies compares all column families with the model.
func (tr *trial) checkFamilies() {
	names := familiesIn(tr.want())
	if got := slices.Sorted(slices.Values(tr.db.Families()[1:])); !slices.Equal(names, got) {
		tr.t.Fatalf("%s: the families are %q, want %q", tr.name, got, names)
	}
	for _, name := range names {
		got, want := keyValues{}, keysOfFamily(tr.want(), name)
		if tr.ok("a scan", scanInto(got, "", existingFamily(tr.db, name).NewIterator(nil))) && !maps.Equal(want, got) {
			tr.t.Fatalf("%s: family %s: %s", tr.name, name, difference(want, got))
		}
		log, err := existingFamily(tr.db, name).Get([]byte("log"))
		if len(want) > 0 && tr.ok("Get", err) && string(log) != want["log"] {
			tr.t.Fatalf("%s: family %s: log is %q, want %q", tr.name, name, log, want["log"])
		}
	}
}
