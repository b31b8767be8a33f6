package engine

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/optionsfile"
	"github.com/cambiumdb/cambium/sstable"
)

// FamilyOptions configures a column family. Each field has the same meaning and the same default as
// the field of Options with that name, which configures the default family. A zero field does not
// inherit its value from Options. The compression of the WAL, which all families share, always
// follows Options.
type FamilyOptions struct {
	Compaction       Compaction
	Compression      Compression
	MinBlobSize      int64
	Comparator       *Comparator
	MergeOperator    *MergeOperator
	PrefixExtractor  PrefixExtractor
	CompactionFilter *CompactionFilter
}

// CompactionFilter lets compactions delete the values that a function selects, such as the rows of
// a dropped table. Flushes do not apply it. Reads return a value until a compaction has dropped it,
// which happens at no predictable time. Compact applies the filter to every value in its range that
// no open Snapshot can see. The database does not store the filter, so pass it to every Open.
//
// Dropping a value is like deleting it at the time that it was written, so no older value
// reappears. A drop is not a write, and conflicts with no transaction or compare-and-swap.
//
// Open snapshots, transactions and iterators see no change. A compaction keeps every value that is
// visible to a Snapshot from before its start. If it drops a value, open transactions and newer
// snapshots keep their memtables and files until they end, as an iterator does.
//
// Drop never receives the bytes of a merge operand, only the value that results from merging. It
// may receive the base value before the operands are merged into it. If it drops the base value,
// the operands apply to an absent key, as they do when a value expires. Compact cannot merge
// operands if the operator fails, if their base value has a TTL, or while a transaction is open
// that began between them and their base value. Drop then never receives the result.
type CompactionFilter struct {
	// Drop reports whether to delete a value. It may be called many times for one value, and for
	// values that have since been overwritten. It must be safe for concurrent use, and must not
	// modify or retain its arguments. It may read from the database, but must not write to it.
	//
	// Background compactions may call Drop as soon as Open is about to return. If the program loads
	// its rule from the database, Drop must return false until it has done so, and after an error.
	//
	// If Drop panics, the value is kept and the compaction continues. The database reports the
	// panic to its log and to Events.BackgroundError, and Compact returns ErrInvalidArgument.
	Drop func(key, value []byte) bool
	// KeysOnly makes the value nil. Without it, compactions have to read the values in blob files,
	// which they otherwise leave in place. They keep a value that is damaged.
	KeysOnly bool
}

// Comparator defines the order of the keys in a column family. Iterators, their bounds and range
// deletions all follow it. The database records its name, and cannot be opened with a different
// comparator, or without it unless it is built in.
type Comparator struct {
	// Name identifies the order. It must change whenever the order does.
	Name string
	// Compare returns a negative number, 0 or a positive number if a sorts before, equal to or
	// after b. It must be a consistent order, and be safe for concurrent use. It must not modify or
	// retain its arguments.
	//
	// As in RocksDB, keys for which Compare returns 0 are the same key. An iterator returns the
	// bytes that the key's last write used.
	//
	// If Compare panics when it compares a key with itself, a call with that key returns
	// ErrInvalidArgument. After any other panic, all reads and writes return that error until the
	// database is opened again. No acknowledged write is lost.
	Compare func(a, b []byte) int
	// DistinctKeys makes keys with different bytes different keys, and sorts them bytewise if
	// Compare returns 0. It speeds up Get, which can then use Bloom filters. A database keeps the
	// setting that it had at its first Open. If that was false, true is ErrInvalidArgument.
	//
	// Do not set it for data from RocksDB in which keys with different bytes are equal. Their old
	// versions would reappear.
	DistinctKeys bool
}

// ReverseBytewise returns RocksDB's ReverseBytewiseComparator, which sorts keys in descending
// order. It is built in.
func ReverseBytewise() *Comparator {
	return &Comparator{Name: ikey.Reverse.Name(), Compare: ikey.Reverse.Compare, DistinctKeys: true}
}

// order returns the order that c defines in a database with the given settings. c may be nil.
func (c *Comparator) order(stored []*optionsfile.Section, panicked *callbackFailure) *ikey.Order {
	if c == nil {
		return ikey.Bytewise
	}
	if builtIn, ok := ikey.FindOrder(c.Name, nil); ok {
		return builtIn
	}
	distinct := c.DistinctKeys || slices.ContainsFunc(stored, func(s *optionsfile.Section) bool {
		return s.Get(optionsfile.KeyComparator) == c.Name && s.Get(optionsfile.KeyEqualKeys) == "false"
	})
	return ikey.NewOrder(ikey.Comparator{Name: c.Name, Compare: c.Compare, Distinct: distinct, OnPanic: panicked.record})
}

func (db *DB) order(c *Comparator) *ikey.Order {
	sections := db.optionsFiles.intact().Sections
	if c != nil && db.optionsFiles.own != nil { // RocksDB does not keep KeyEqualKeys
		sections = slices.Concat(sections, db.optionsFiles.own.Sections)
	}
	return c.order(sections, &db.panicked)
}

// checkOrderName returns ErrInvalidArgument if one of others has the name of order, but another
// definition of equal keys. The files identify an order by its name alone.
func checkOrderName(order *ikey.Order, others []*ikey.Order) error {
	if other, ok := ikey.FindOrder(order.Name(), others); ok && other.Distinct() != order.Distinct() {
		return errorf(ErrInvalidArgument, "comparator %q is used both with and without DistinctKeys: give the two different names", order.Name())
	}
	return nil
}

// contradictsBuiltIn reports whether c has the name of a built-in comparator, but sorts some sample
// keys differently or panics on them.
func (c *Comparator) contradictsBuiltIn() bool {
	builtIn, ok := ikey.FindOrder(c.Name, nil)
	var panicked callbackFailure
	order := ikey.NewOrder(ikey.Comparator{Compare: c.Compare, OnPanic: panicked.record})
	return ok && c.Name != "" && slices.ContainsFunc([]string{"", "a", "aa", "B", "c"}, func(sample string) bool {
		a, b := []byte(sample), []byte("b")
		return (order.Compare(a, b) < 0) != (builtIn.Compare(a, b) < 0) || panicked.err() != nil
	})
}

// PrefixExtractor selects the key prefixes that Bloom filters hold in addition to whole keys. An
// iterator whose bounds lie within one such prefix skips the tables that lack it. That affects only
// speed, and requires the default comparator. RocksDB uses the same filters for its prefix seeks.
// The zero value selects no prefixes.
type PrefixExtractor struct {
	length int
	capped bool
}

// FixedPrefix returns the extractor of the first n bytes. Shorter keys have no prefix. An n of 0
// gives the zero PrefixExtractor. Open and CreateFamily reject a negative n.
func FixedPrefix(n int) PrefixExtractor { return PrefixExtractor{length: n} }

// CappedPrefix is like FixedPrefix, but a shorter key is its own prefix.
func CappedPrefix(n int) PrefixExtractor { return PrefixExtractor{length: n, capped: true} }

func (p PrefixExtractor) prefix() sstable.Prefix { return sstable.NewPrefix(p.length, p.capped) }

// validate returns an error that names the first invalid field, preceded by scope. o may be nil.
func (o *FamilyOptions) validate(scope string) error {
	if o == nil {
		return nil
	}
	c, m := o.Comparator, o.MergeOperator
	switch {
	case o.Compaction > Tiered:
		return badOption(scope+"Compaction", o.Compaction, "one of the Compaction constants")
	case o.Compression > Zstd:
		return badOption(scope+"Compression", o.Compression, "one of the Compression constants")
	case o.PrefixExtractor.length < 0:
		return badOption(scope+"PrefixExtractor", o.PrefixExtractor.length, "a positive length")
	case o.CompactionFilter != nil && o.CompactionFilter.Drop == nil:
		return badOption(scope+"CompactionFilter.Drop", nil, "a function")
	case c != nil && c.Compare == nil:
		return badOption(scope+"Comparator.Compare", nil, "a function")
	case c != nil && strings.HasSuffix(c.Name, ".u64ts"):
		return errorf(ErrUnsupported, "comparator %q: user-defined timestamps are not supported", c.Name)
	case c != nil && c.contradictsBuiltIn():
		return badOption(scope+"Comparator.Name", c.Name, "a name of its own, because the built-in comparator has another order")
	case m != nil && m.hasReservedName():
		return badOption(scope+"MergeOperator.Name", m.Name, "a name that is not reserved and has no braces or surrounding spaces")
	case m != nil && m.Merge == nil:
		return badOption(scope+"MergeOperator.Merge", nil, "a function")
	case m != nil && (optionsfile.NamesDBWithTTL(m.text()) || strings.Contains(m.text(), optionsfile.StackedBlobDBFilter)):
		// Open would take the files for those of another program.
		return badOption(scope+"MergeOperator", m.text(), "a name that RocksDB's DBWithTTL and BlobDB do not use")
	}
	if c != nil {
		if err := checkName(scope+"Comparator.Name", c.Name); err != nil {
			return err
		}
	}
	if m != nil {
		return checkName(scope+"MergeOperator.Name", m.Name)
	}
	return nil
}

// checkName returns ErrInvalidArgument unless name can be stored in an OPTIONS file, and printed on
// one line.
func checkName(what, name string) error {
	const maxLen = 1024
	if name == "" || len(name) > maxLen || strings.ContainsFunc(name, unicode.IsControl) {
		return errorf(ErrInvalidArgument, "%s is %s, want 1 to %d bytes without control characters", what, quoteKey([]byte(name)), maxLen)
	}
	return nil
}

// forFamily returns the options that o has for the named family, or nil.
func (o *Options) forFamily(name string) *FamilyOptions {
	if name == DefaultFamily {
		return &FamilyOptions{o.Compaction, o.Compression, o.MinBlobSize, o.Comparator, o.MergeOperator, o.PrefixExtractor, o.CompactionFilter}
	}
	if opts, ok := o.Families[name]; ok {
		return &opts
	}
	return nil
}

// validateFamilies validates the options of all column families.
func (o *Options) validateFamilies() error {
	for _, name := range slices.Sorted(maps.Keys(o.Families)) {
		if name == DefaultFamily {
			return errorf(ErrInvalidArgument, "option Families has an entry for %q: configure that family with the fields of Options", name)
		}
		if err := cmp.Or(checkName("a name in option Families", name), o.forFamily(name).validate(fmt.Sprintf("Families[%q].", name))); err != nil {
			return err
		}
	}
	if err := o.forFamily(DefaultFamily).validate(""); err != nil {
		return err
	}
	orders := []*ikey.Order{o.Comparator.order(nil, new(callbackFailure))}
	for _, f := range o.Families {
		order := f.Comparator.order(nil, new(callbackFailure))
		if err := checkOrderName(order, orders); err != nil {
			return err
		}
		orders = append(orders, order)
	}
	return nil
}

// setOrders sets db.orders from the comparators in db.opts, starting with that of the default
// family.
func (db *DB) setOrders() {
	db.orders = []*ikey.Order{db.order(db.opts.Comparator)}
	for _, name := range slices.Sorted(maps.Keys(db.opts.Families)) {
		c := db.opts.Families[name].Comparator
		if c == nil {
			continue
		}
		if _, known := ikey.FindOrder(c.Name, db.orders); !known {
			db.orders = append(db.orders, db.order(c))
		}
	}
}

// familySettings is the effective configuration of a column family.
type familySettings struct {
	compaction  Compaction
	compression Compression
	minBlobSize int64
	ownTuning   bool             // the three fields above do not come from Options
	filter      CompactionFilter // Drop is nil if there is none

	// mergeText and prefixText are the values in the OPTIONS file, or empty. If they name an
	// operator or an extractor that this process does not have, merge or prefix is zero.
	merge      *MergeOperator
	mergeText  string
	prefix     sstable.Prefix
	prefixText string
	// replacedMerge is the stored mergeText, if the caller has supplied a different operator.
	replacedMerge string
	// mergeLost is set if a repair has found operands, but no record of their operator.
	mergeLost bool
	// mergeFromLDB is set if ldb may have added the operator to a family without one. The engine
	// records it as its own only once the family has operands. Until then, it has no reason to
	// refuse later writes by RocksDB.
	mergeFromLDB bool
}

// familySettings combines the settings that a family has in given, in stored and in o, in that
// order of precedence. given and stored may be nil.
func (o *Options) familySettings(given *FamilyOptions, stored *optionsfile.Section) familySettings {
	s := familySettings{compaction: o.Compaction, compression: o.Compression, minBlobSize: o.MinBlobSize}
	s.load(stored)
	if given == nil {
		return s
	}
	s.compaction, s.compression, s.ownTuning = given.Compaction, given.Compression, true
	s.minBlobSize = cmp.Or(given.MinBlobSize, DefaultMinBlobSize)
	if given.CompactionFilter != nil {
		s.filter = *given.CompactionFilter
	}
	if given.MergeOperator != nil {
		s.setMergeOperator(*given.MergeOperator)
	}
	if p := given.PrefixExtractor.prefix(); p.Name() != "" {
		s.prefix, s.prefixText = p, p.Name()
	}
	return s
}

// setMergeOperator replaces the stored operator with m, which the caller has supplied.
func (s *familySettings) setMergeOperator(m MergeOperator) {
	same := operatorName(s.mergeText) == m.Name
	if s.merge != nil { // a built-in operator must also have the same delimiter
		same = s.merge.text() == m.text()
	}
	if !same {
		s.replacedMerge = s.mergeText
	}
	// Otherwise keep the stored text, in which RocksDB may have recorded options of the operator.
	if !same || m.setting != "" {
		s.mergeText = m.text()
	}
	s.merge, s.mergeFromLDB = &m, false
}

// storedMergeText returns the text of the section's merge operator, or "". It ignores a damaged
// line, because a wrong delimiter would silently change values. s may be nil.
func storedMergeText(s *optionsfile.Section) string {
	text, sum := s.Get(optionsfile.KeyMerge), s.Get(optionsfile.KeyMergeChecksum)
	for _, candidate := range []string{text, unquoteDelimiter(text)} {
		if sum == "" || sum == optionsfile.Checksum(candidate) {
			return candidate
		}
	}
	return ""
}

// ownMergeText is like storedMergeText, but returns "" unless the engine has recorded the operator.
func ownMergeText(s *optionsfile.Section) string {
	if s.Get(optionsfile.KeyMergeChecksum) == "" {
		return ""
	}
	return storedMergeText(s)
}

// setMergeText is the inverse of storedMergeText, and reports whether it has changed the section.
func setMergeText(s *optionsfile.Section, text string) bool {
	changed := s.Set(optionsfile.KeyMerge, quoteDelimiter(text))
	return s.Set(optionsfile.KeyMergeChecksum, optionsfile.Checksum(text)) || changed
}

// load applies the settings in stored, which may be nil.
func (s *familySettings) load(stored *optionsfile.Section) {
	s.mergeText, s.prefixText, s.mergeLost = storedMergeText(stored), stored.Get(optionsfile.KeyPrefix), stored.Get(optionsfile.KeyMergeLost) != ""
	s.merge, s.prefix = builtInOperator(s.mergeText), sstable.ParsePrefix(s.prefixText)
	s.mergeFromLDB = ownMergeText(stored) == "" && s.merge != nil && s.merge.text() == StringAppend(":").text()
	if s.mergeFromLDB && s.mergeLost { // the operands are older than ldb's operator
		s.merge, s.mergeText, s.mergeFromLDB = nil, "", false
	}
	if n, err := strconv.ParseInt(stored.Get(optionsfile.KeyMinBlobSize), 10, 64); err == nil {
		s.minBlobSize, s.ownTuning = n, true
	}
	for c := range Tiered + 1 {
		if c.String() == stored.Get(optionsfile.KeyCompaction) {
			s.compaction = c
		}
	}
	for c := range Zstd + 1 {
		if c.String() == stored.Get(optionsfile.KeyCompression) {
			s.compression = c
		}
	}
}

// storeSettings writes the family's settings to its section, and reports whether that has changed a
// setting. The ID does not count, because it alone does not justify a new file.
func (f *Family) storeSettings(section *optionsfile.Section) (changed bool) {
	s := &f.settings
	set := func(key, value string) { changed = section.Set(key, value) || changed }
	if f.meta.Order != ikey.Bytewise || section.Get(optionsfile.KeyComparator) != "" {
		set(optionsfile.KeyComparator, f.meta.Order.Name())
	}
	if _, builtIn := ikey.FindOrder(f.meta.Order.Name(), nil); !builtIn {
		set(optionsfile.KeyEqualKeys, strconv.FormatBool(!f.meta.Order.Distinct()))
	}
	if s.mergeText != "" && (!s.mergeFromLDB || f.hasOperands.Load()) {
		changed = setMergeText(section, s.mergeText) || changed
	} else if s.mergeLost {
		set(optionsfile.KeyMergeLost, "true")
	}
	set(optionsfile.KeyPrefix, s.prefixText)
	section.Set(optionsfile.KeyID, strconv.FormatUint(uint64(f.meta.ID), 10))
	if s.ownTuning && f.meta.ID != 0 { // the default family always follows Options
		set(optionsfile.KeyCompaction, s.compaction.String())
		set(optionsfile.KeyCompression, s.compression.String())
		set(optionsfile.KeyMinBlobSize, strconv.FormatInt(s.minBlobSize, 10))
	}
	return changed
}
