package engine

import (
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/entity"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/sstable"
)

// Writes by RocksDB.
//
// A RocksDB that opens the database for writing replaces the OPTIONS file with its own settings. It
// may then apply merge operands differently from this engine. The engine therefore keeps a copy of
// its last OPTIONS file in CAMBIUM-OPTIONS, which RocksDB leaves alone. If the newest OPTIONS file
// is not the engine's, an open takes these steps:
//
//  1. It takes the settings of each family from the copy (withOwnSettings).
//  2. It checks each table that RocksDB has written since the copy was made (checkForeignTable).
//  3. If it is writable, it replaces both files. The check is not repeated after that.

// loadOptionsCopy compares db.storedOptions with its copy. It sets db.ownOptions if the copy is
// intact and differs.
func (db *DB) loadOptionsCopy(dir *directory) (err error) {
	o, kept := db.storedOptions, &optionsFile{}
	if dir.has(filename.OptionsCopy) {
		if kept, err = dir.readOptionsFile(filename.Base(filename.OptionsCopy, 0)); err != nil {
			return err
		}
	}
	if kept.text == o.text || (!o.own && kept.name == "") {
		return nil
	}
	if o.own && o.needsRewrite && kept.damage == nil && len(kept.sections) > len(o.sections) {
		o.sections = kept.sections // the copy has the part that is torn or damaged
	}
	o.needsRewrite = true
	if kept.own && kept.damage == nil && (o.own || db.isOwnerOf(kept)) {
		db.ownOptions = kept
	}
	return nil
}

// isOwnerOf reports whether the copy may be this database's. RocksDB leaves it behind when it
// destroys a database, and may have created another one in the directory.
func (db *DB) isOwnerOf(kept *optionsFile) bool {
	id, err := readSmall(db.fs, filename.Path(db.dir, filename.Identity, 0))
	return err != nil || kept.get(keyDatabaseID) == "" || kept.get(keyDatabaseID) == strings.TrimSpace(string(id))
}

// usesOptionsCopy reports whether db.ownOptions stands in for an OPTIONS file that is RocksDB's,
// damaged or missing.
func (db *DB) usesOptionsCopy() bool {
	return db.ownOptions != nil && (!db.storedOptions.own || db.storedOptions.damage != nil)
}

// intactOptions returns db.storedOptions, or its copy if that file is damaged or missing.
func (db *DB) intactOptions() *optionsFile {
	if o := db.storedOptions; db.ownOptions == nil || (o.damage == nil && o.family(DefaultFamily) != nil) {
		return o
	}
	return db.ownOptions
}

// storedSettings returns the section from which a family takes its settings, or nil.
func (db *DB) storedSettings(meta manifest.Family) *optionsSection {
	stored, own := db.storedOptions.family(meta.Name), db.ownSettings(meta)
	switch {
	case own == nil:
		return stored
	case stored == nil || db.storedOptions.damage != nil:
		return own
	}
	return stored.withOwnSettings(own)
}

// ownSettings returns the family's section in db.ownOptions, or nil. RocksDB may have dropped the
// family and created another with the same name.
func (db *DB) ownSettings(meta manifest.Family) *optionsSection {
	if !db.usesOptionsCopy() {
		return nil
	}
	if own := db.ownOptions.family(meta.Name); own.get(keyID) == strconv.FormatUint(uint64(meta.ID), 10) {
		return own
	}
	return nil
}

// withOwnSettings returns a copy of RocksDB's section s with the settings of the engine's section.
// It keeps RocksDB's text for the same merge operator, which may record more of its options.
func (s *optionsSection) withOwnSettings(own *optionsSection) *optionsSection {
	out := s.clone()
	for _, key := range []string{keyCompaction, keyCompression, keyMinBlobSize, keyMergeLost} {
		out.set(key, own.get(key))
	}
	if s.get(keyPrefix) == "" {
		out.set(keyPrefix, own.get(keyPrefix))
	}
	if text := own.mergeText(); text != "" && (builtInOperator(text) != nil || !sameOperator(text, s.mergeText())) {
		out.setMergeText(text)
	}
	return out
}

// sameOperator reports whether the text that RocksDB has written describes the operator own.
// RocksDB omits an empty delimiter.
func sameOperator(own, foreign string) bool {
	name := operatorName(own)
	if name != stringAppendName && name != stringAppendTestName {
		return name == operatorName(foreign)
	}
	return own == foreign || (foreign == name && own == appendOperator(name, "").text())
}

// checkForeignTable returns ErrUnsupported if RocksDB has written t since the engine last wrote to
// the database, and may have merged values in it differently.
func (f *Family) checkForeignTable(t *manifest.Table, r *sstable.Reader) error {
	db, p := f.db, r.Properties()
	own := db.ownSettings(f.meta).mergeText()
	if own == "" || db.opts.AcceptForeignMerges || p.SessionID == "" || p.ExternalVersion > 0 || p.MergeOperator == "nullptr" {
		return nil
	}
	if first, _ := strconv.ParseUint(db.ownOptions.get(keyNextFile), 10, 64); t.Num < first {
		return nil
	}
	refuse := func(how string) error {
		return errorf(ErrUnsupported, "RocksDB has written %s of column family %q %s, so merged values may have changed: "+
			"restore a backup, or accept the values with Options.AcceptForeignMerges (kvctl db --accept-foreign-merges)",
			filename.Base(filename.Table, t.Num), f.meta.Name, how)
	}
	foreign := db.storedOptions.family(f.meta.Name).mergeText()
	if p.MergeOperator != operatorName(foreign) || db.storedOptions.damage != nil { // an earlier visit wrote the table
		foreign = p.MergeOperator
	}
	if !sameOperator(own, foreign) {
		return refuse("with the merge operator " + strconv.Quote(foreign) + " instead of " + strconv.Quote(own))
	}
	expiring, err := hasExpiringValue(r)
	if expiring {
		return refuse("with values that expire, to which it applies merge operands regardless of their TTL")
	}
	return err
}

// hasExpiringValue reads a table, and reports whether it has a value with a TTL. Only the engine's
// own tables record that in their properties.
func hasExpiringValue(r *sstable.Reader) (bool, error) {
	it := r.NewIterator(sstable.IterOptions{NoFill: true})
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		if it.Key().Kind() == ikey.KindEntity && entity.HasExpiry(it.Value()) {
			return true, nil
		}
	}
	return false, it.Err()
}
