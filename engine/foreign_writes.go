package engine

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/optionsfile"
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
//  2. It checks RocksDB's merge operators (checkForeignOperator), each table that RocksDB has
//     written since the copy was made (checkForeignTable), and the WAL (checkForeignOperands).
//  3. If it is writable, it replaces both files. The checks are not repeated after that.
//
// RocksDB flushes the WAL before it writes its OPTIONS file, and may be killed in between. Every
// open therefore checks the tables.

// loadCopy compares s.stored with its copy. It sets s.own if the copy is intact and differs.
func (s *optionsFiles) loadCopy(dir *dbdir.Listing) (err error) {
	o := s.stored
	kept := &optionsfile.File{}
	if dir.Has(filename.OptionsCopy) {
		if kept, err = optionsfile.Read(dir.Fs, dir.Path, filename.Base(filename.OptionsCopy, 0)); err != nil {
			return err
		}
	}
	if !o.Own {
		if kept, err = s.loadForeign(dir, kept); err != nil {
			return err
		}
	}
	if kept.Text == o.Text || (!o.Own && kept.Name == "") {
		return nil
	}
	if o.Own && o.NeedsRewrite && kept.Damage == nil && len(kept.Sections) > len(o.Sections) {
		o.Replace(kept.Sections) // the copy has the part that is torn or damaged
	}
	o.NeedsRewrite = true
	if kept.Own && kept.Damage == nil && (o.Own || s.isOwnerOf(kept)) {
		s.own = kept
	}
	return nil
}

// loadForeign sets s.foreign, and returns the engine's last OPTIONS file. That is kept, which comes
// from CAMBIUM-OPTIONS, unless kept is missing or damaged. RocksDB retains some earlier OPTIONS
// files, so loadForeign then looks for the engine's among them.
func (s *optionsFiles) loadForeign(dir *dbdir.Listing, kept *optionsfile.File) (*optionsfile.File, error) {
	s.foreign = nil
	for _, num := range dir.Nums[filename.Options] {
		o, err := dir.ReadOptions(num)
		switch {
		case err != nil:
			return nil, err
		case o.Own && o.Damage == nil && (!kept.Own || kept.Damage != nil):
			kept = o
		case o.NextFile() > 0: // the engine has written the file, even if its checksum line is damaged
		case !o.Own && o.Family(DefaultFamily) != nil && num >= kept.NextFile():
			s.foreign = append(s.foreign, o)
		}
	}
	return kept, nil
}

// isOwnerOf reports whether the copy may be this database's. RocksDB leaves it behind when it
// destroys a database, and may have created another one in the directory.
func (s *optionsFiles) isOwnerOf(kept *optionsfile.File) bool {
	id, err := readSmall(s.fs, filename.Path(s.dir, filename.Identity, 0))
	return err != nil || kept.Get(optionsfile.KeyDatabaseID) == "" || kept.Get(optionsfile.KeyDatabaseID) == strings.TrimSpace(string(id))
}

// usesCopy reports whether s.own replaces an OPTIONS file that is RocksDB's, damaged or missing.
func (s *optionsFiles) usesCopy() bool {
	return s.own != nil && (!s.stored.Own || s.stored.Damage != nil)
}

// intact returns s.stored, or its copy if that file is damaged or missing.
func (s *optionsFiles) intact() *optionsfile.File {
	if o := s.stored; s.own == nil || (o.Damage == nil && o.Family(DefaultFamily) != nil) {
		return o
	}
	return s.own
}

// storedSettings returns the section from which a family takes its settings, or nil.
func (s *optionsFiles) storedSettings(meta manifest.Family) *optionsfile.Section {
	stored, own := s.stored.Family(meta.Name), s.ownSettings(meta)
	switch {
	case own == nil:
		return stored
	case stored == nil || s.stored.Damage != nil:
		return own
	}
	return withOwnSettings(stored, own)
}

// ownSettings returns the family's section in s.own, or nil. RocksDB may have dropped the family
// and created another with the same name.
func (s *optionsFiles) ownSettings(meta manifest.Family) *optionsfile.Section {
	if !s.usesCopy() {
		return nil
	}
	if own := s.own.Family(meta.Name); own.Get(optionsfile.KeyID) == strconv.FormatUint(uint64(meta.ID), 10) {
		return own
	}
	return nil
}

// withOwnSettings returns a copy of RocksDB's section s with the settings of the engine's section.
// It keeps RocksDB's text for the same merge operator, which may record more of its options.
func withOwnSettings(s, own *optionsfile.Section) *optionsfile.Section {
	out := s.Clone()
	for _, key := range []string{optionsfile.KeyCompaction, optionsfile.KeyCompression, optionsfile.KeyMinBlobSize, optionsfile.KeyMergeLost} {
		out.Set(key, own.Get(key))
	}
	if s.Get(optionsfile.KeyPrefix) == "" {
		out.Set(optionsfile.KeyPrefix, own.Get(optionsfile.KeyPrefix))
	}
	if text := ownMergeText(own); text != "" && (builtInOperator(text) != nil || !sameOperator(text, storedMergeText(s))) {
		setMergeText(out, text)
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

// lastOwnMerge returns the merge operator that the engine has last recorded for f, and the lowest
// number of a file that was created after that. text is empty if there is no such record, or if the
// caller accepts RocksDB's merges. A lost operator has a text that matches no other.
func (f *Family) lastOwnMerge() (text string, nextFile uint64) {
	db := f.db
	file, section := db.optionsFiles.own, db.optionsFiles.ownSettings(f.meta)
	if !db.optionsFiles.usesCopy() {
		file, section = db.optionsFiles.stored, db.optionsFiles.stored.Family(f.meta.Name)
	}
	if file.NextFile() == 0 || db.opts.AcceptForeignMerges {
		return "", 0
	}
	if text = ownMergeText(section); text == "" && section.Get(optionsfile.KeyMergeLost) != "" {
		text = "(unknown)"
	}
	return text, file.NextFile()
}

// foreignMerges returns the merge operators that RocksDB's OPTIONS files have for f.
func (f *Family) foreignMerges() (texts []string) {
	for _, o := range f.db.optionsFiles.foreign {
		if section := o.Family(f.meta.Name); section != nil {
			texts = append(texts, storedMergeText(section))
		}
	}
	return texts
}

// refuseForeign returns the error for something that RocksDB has done to f.
func (f *Family) refuseForeign(format string, args ...any) error {
	return errorf(ErrUnsupported, "RocksDB has %s, so merged values of column family %q may have changed: "+
		"restore a backup, or accept the values with Options.AcceptForeignMerges (kvctl db --accept-foreign-merges) and compact",
		fmt.Sprintf(format, args...), f.meta.Name)
}

// checkForeignOperator returns ErrUnsupported if RocksDB has opened f without a merge operator. It
// then silently drops the WAL from the first operand on.
func (f *Family) checkForeignOperator() error {
	if !slices.Contains(f.foreignMerges(), "") {
		return nil
	}
	if own, _ := f.lastOwnMerge(); own == "" {
		return nil
	}
	return f.refuseForeign("replayed the WAL without a merge operator, which loses the first operand and all later writes")
}

// checkForeignOperands returns ErrUnsupported if the operands in the WAL may be meant for another
// operator.
func (f *Family) checkForeignOperands() error {
	for _, foreign := range f.foreignMerges() {
		if own, _ := f.lastOwnMerge(); own != "" && !sameOperator(own, foreign) {
			return f.refuseForeign("written the WAL with the merge operator %q instead of %q", foreign, own)
		}
	}
	return nil
}

// checkForeignTable returns ErrUnsupported if RocksDB has written t since the engine last wrote to
// the database, and may have merged values in it differently.
func (f *Family) checkForeignTable(t *manifest.Table, r *sstable.Reader) error {
	p, name := r.Properties(), filename.Base(filename.Table, t.Num)
	if !builtByRocksDB(p) {
		return nil
	}
	own, nextFile := f.lastOwnMerge()
	if own == "" || t.Num < nextFile {
		return nil
	}
	// The table has only the operator's name. The OPTIONS files may have its delimiter.
	candidates := slices.DeleteFunc(f.foreignMerges(), func(text string) bool { return operatorName(text) != p.MergeOperator })
	if len(candidates) == 0 {
		candidates = []string{p.MergeOperator}
	}
	for _, foreign := range candidates {
		if !sameOperator(own, foreign) {
			return f.refuseForeign("written %s with the merge operator %q instead of %q", name, foreign, own)
		}
	}
	expiring, err := hasExpiringValue(r)
	if expiring {
		return f.refuseForeign("written %s with values that expire, to which it applies merge operands regardless of their TTL", name)
	}
	return err
}

// builtByRocksDB reports whether a flush or a compaction of RocksDB has written a table.
func builtByRocksDB(p sstable.Properties) bool { return p.SessionID != "" && p.ExternalVersion == 0 }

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
