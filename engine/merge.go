package engine

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/operands"
)

// MergeOperator defines how Merge changes a value. A merge stores its operand without reading the
// value. Reads and compactions later apply the operands in the order in which they were written.
//
// The database records the name of the operator, and restores a built-in operator by itself. A
// program must supply any other one at each Open. If it does not, and there are operands, Open
// returns ErrUnsupported. OpenReadOnly succeeds, and only the reads of keys with operands fail.
type MergeOperator struct {
	// Name identifies the operator. It must change whenever the meaning of operands does. The names
	// of the built-in operators are reserved.
	Name string
	// Merge returns the result of applying the operands, oldest first, to value. value is nil if
	// the key is absent, and never otherwise. The result may alias the arguments.
	//
	// Merge must be deterministic and safe for concurrent use. Applying the operands in several
	// calls must have the same result as one call. Merge must not modify or retain its arguments,
	// or call into the DB. If it returns an error or panics, reads of the key return an error until
	// the key is overwritten or deleted, and compactions keep the operands.
	Merge func(key, value []byte, operands [][]byte) ([]byte, error)
	// Associative declares that operands can be combined with each other: Merge(key, a, [b, c])
	// returns an operand that has the same effect as a, b and c. Flushes and compactions then
	// shorten the list of operands before they have found the value.
	Associative bool

	setting     string // the value in an OPTIONS file, if it is not Name
	operandSize int    // if positive, the only valid length of an operand
}

// These are RocksDB's names for the built-in operators.
const (
	uint64AddName        = "UInt64AddOperator"
	stringAppendName     = "StringAppendOperator"
	stringAppendTestName = "StringAppendTESTOperator"
)

// Uint64Add returns RocksDB's uint64add operator. Values and operands are 8-byte little-endian
// integers, and the sum wraps around. A merge with an operand of another length is rejected. As in
// RocksDB, a value of another length counts as 0.
func Uint64Add() *MergeOperator {
	decode := func(b []byte) uint64 {
		if len(b) != 8 {
			return 0
		}
		return binary.LittleEndian.Uint64(b)
	}
	return &MergeOperator{Name: uint64AddName, Associative: true, operandSize: 8,
		Merge: func(_, value []byte, operands [][]byte) ([]byte, error) {
			sum := decode(value)
			for _, operand := range operands {
				sum += decode(operand)
			}
			return binary.LittleEndian.AppendUint64(nil, sum), nil
		}}
}

// StringAppend returns RocksDB's stringappend operator, which appends the delimiter and the operand
// to the value. The first operand of an absent key gets no delimiter.
func StringAppend(delimiter string) *MergeOperator {
	return appendOperator(stringAppendName, delimiter)
}

// StringAppendTest returns RocksDB's StringAppendTESTOperator, which Apache Flink uses. It differs
// from StringAppend only in its name.
func StringAppendTest(delimiter string) *MergeOperator {
	return appendOperator(stringAppendTestName, delimiter)
}

func appendOperator(name, delimiter string) *MergeOperator {
	return &MergeOperator{Name: name, Associative: true, setting: "{id=" + name + ";delimiter=" + delimiter + ";}",
		Merge: func(_, value []byte, operands [][]byte) ([]byte, error) {
			if value != nil {
				operands = append([][]byte{value}, operands...)
			}
			return bytes.Join(operands, []byte(delimiter)), nil
		}}
}

// text returns the value that stands for m in an OPTIONS file.
func (m *MergeOperator) text() string { return cmp.Or(m.setting, m.Name) }

// hasReservedName reports whether m is a custom operator whose name would be misread in an OPTIONS
// file, for example as a built-in operator or as none.
func (m *MergeOperator) hasReservedName() bool {
	reserved := []string{uint64AddName, "uint64add", stringAppendName, stringAppendTestName, "nullptr"}
	return m.setting == "" && m.operandSize == 0 &&
		(slices.Contains(reserved, m.Name) || strings.ContainsAny(m.Name, "{}") || strings.TrimSpace(m.Name) != m.Name)
}

// builtInOperator is the inverse of text. It returns nil for an operator that is not built in, and
// for one whose delimiter is not recorded.
func builtInOperator(text string) *MergeOperator {
	switch name := operatorName(text); name {
	case uint64AddName, "uint64add":
		return Uint64Add()
	case stringAppendName, stringAppendTestName:
		delimiter := strings.TrimSuffix(strings.TrimPrefix(text, "{id="+name+";delimiter="), ";}")
		if m := appendOperator(name, delimiter); m.setting == text {
			return m
		}
	}
	return nil
}

// quoteDelimiter encloses the delimiter in an operator's text in braces if RocksDB would otherwise
// misread it. RocksDB itself writes every delimiter as it is.
func quoteDelimiter(text string) string {
	head, rest, _ := strings.Cut(text, ";delimiter=")
	delimiter := strings.TrimSuffix(rest, ";}")
	if builtInOperator(text) == nil || (!strings.ContainsAny(delimiter, ";{}") && strings.TrimSpace(delimiter) == delimiter) {
		return text
	}
	return head + ";delimiter={" + delimiter + "};}"
}

// unquoteDelimiter is the inverse of quoteDelimiter.
func unquoteDelimiter(text string) string {
	head, rest, quoted := strings.Cut(text, ";delimiter={")
	if !quoted {
		return text
	}
	return head + ";delimiter=" + strings.TrimSuffix(rest, "};}") + ";}"
}

// operatorName returns the name in an operator's text, which is either the name or has the form
// {id=NAME;...}.
func operatorName(text string) string {
	if rest, ok := strings.CutPrefix(text, "{id="); ok {
		text, _, _ = strings.Cut(strings.TrimSuffix(rest, "}"), ";")
	}
	return text
}

// Merge applies operand to the value of key with the database's merge operator, without reading the
// value. opts may be nil, and opts.TTL must be zero. Merge returns ErrInvalidArgument if there is
// no operator. Otherwise durability and errors are as for Put.
//
// A later Put, Delete or DeleteRange discards the earlier operands. Operands never expire. A value
// that expires acts as if it had been deleted before the operands on top of it, which then apply to
// an absent key. Expiry therefore reports no time for a key with operands.
func (db *DB) Merge(key, operand []byte, opts *WriteOptions) error {
	return db.defaultFamily.Merge(key, operand, opts)
}

// Merge is like DB.Merge, for this family and its merge operator.
func (f *Family) Merge(key, operand []byte, opts *WriteOptions) error {
	if opts != nil && opts.TTL != 0 {
		return errorf(ErrInvalidArgument, "merge %s: WriteOptions.TTL is %v, but operands cannot expire: use Put or a transaction", quoteKey(key), opts.TTL)
	}
	b := f.getBatchFor(key, operand)
	defer releaseBatch(b)
	b.Merge(key, operand)
	return f.db.apply(b, opts, nil)
}

// Merge adds an operation that applies operand to the value of key; see DB.Merge. If ldb has added
// the family's merge operator, the first call writes the OPTIONS file to record that it is in use.
func (b *Batch) Merge(key, operand []byte) {
	if !b.checkFamily() {
		return
	}
	switch m := b.family.settings.merge; {
	case m == nil:
		b.fail(errorf(ErrInvalidArgument, "merge %s: column family %q has no merge operator: set MergeOperator in its options",
			quoteKey(key), b.family.meta.Name))
	case m.operandSize > 0 && len(operand) != m.operandSize:
		b.fail(errorf(ErrInvalidArgument, "merge %s: the operand is %d bytes, but %s needs %d", quoteKey(key), len(operand), m.Name, m.operandSize))
	case b.check("merge", key, operand):
		if err := b.family.adoptOperator(); err != nil {
			b.fail(fmt.Errorf("merge %s: record the merge operator: %w", quoteKey(key), classify(err)))
			return
		}
		b.add(ikey.KindMerge, key, operand)
	}
}

// adoptOperator records an operator that may come from ldb as the family's own, before the first
// operand is written for it.
func (f *Family) adoptOperator() error {
	db := f.db
	if !f.settings.mergeFromLDB || f.adoptedOperator.Load() || db.readOnly {
		return nil
	}
	db.familiesMu.Lock()
	defer db.familiesMu.Unlock()
	if err := f.usable(); err != nil {
		return err
	}
	f.hasOperands.Store(true)
	err := db.optionsFiles.save(db.families.all(), db.set.NewFileNum)
	f.adoptedOperator.Store(err == nil)
	return err
}

// merger adapts an operator to compaction.Merger. Reads use it too.
type merger struct{ *MergeOperator }

// Full implements compaction.Merger. The result is not nil.
func (m merger) Full(key, value []byte, operands [][]byte) ([]byte, error) {
	out, err := m.call(key, value, operands)
	if err == nil && len(out) > LimitValueBytes {
		err = errorf(ErrInvalidArgument, "the result is %d bytes, the limit is %d", len(out), LimitValueBytes)
	}
	if err != nil {
		return nil, fmt.Errorf("key %s: merge operator %q: %w", quoteKey(key), m.Name, err)
	}
	return nonNil(out), nil
}

// call turns a panic of the operator into an error. One bad operand would otherwise crash every
// flush, including the one during Open.
func (m merger) call(key, value []byte, operands [][]byte) (_ []byte, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	// An operator that appends to value must not overwrite the bytes after it.
	return m.Merge(slices.Clip(key), slices.Clip(value), operands)
}

// Partial implements compaction.Merger.
func (m merger) Partial(key []byte, operands [][]byte) ([]byte, bool) {
	if !m.Associative {
		return nil, false
	}
	out, err := m.Full(key, operands[0], operands[1:])
	return out, err == nil
}

// missingOperator returns the error for operands in a family without an operator. name is the
// operator that they were written for, or empty if that is unknown.
func (f *Family) missingOperator(name string) error {
	return errorf(ErrUnsupported, "column family %q has merge operands for the operator %q, which is not available: a program can supply it in its options",
		f.meta.Name, cmp.Or(name, operatorName(f.settings.mergeText), "(unknown)"))
}

// checkOperands checks operands that an open has found in a table or the WAL. It returns
// ErrUnsupported if they would be applied by the wrong operator, or if the database is opened for
// writing without one. name is as in missingOperator.
func (f *Family) checkOperands(name string) error {
	s := &f.settings
	f.hasOperands.Store(true)
	if name == "nullptr" {
		name = ""
	}
	if s.merge == nil {
		f.lacksOperator.Store(true)
		if f.db.forWriting && !s.mergeLost {
			return f.missingOperator(name)
		}
		return nil
	}
	if s.replacedMerge != "" && (name == "" || name == operatorName(s.replacedMerge)) {
		name = s.replacedMerge
	} else if name == "" || name == s.merge.Name || f.db.opts.AcceptForeignMerges {
		return nil
	}
	return errorf(ErrUnsupported,
		"column family %q has merge operands for the operator %q, but would apply %q: open it with the former, and compact it before you change the operator",
		f.meta.Name, name, s.merge.text())
}

// mergeRead collects the operands that a read finds for one key, newest first, and applies them.
//
// The value of a key as of one of its operands never changes, unless the value below the operands
// expires or a repair loses entries. A read that has applied many operands therefore stores its
// result in the block cache, under the sequence number of the newest one. A later read stops when
// it reaches that operand.
type mergeRead struct {
	family *Family
	tx     *txState  // nil outside of a transaction
	now    int64     // the time of the read, in Unix milliseconds
	own    *memTable // the transaction's writes to the family, or nil
	epoch  uint64    // the cacheEpoch of the read state
	chain  operands.Chain
}

// minCachedOperands is the number of operands from which a result is cached.
const minCachedOperands = 16

// cacheKey returns the key of the result as of the operand seq. Its file number lies above those of
// all files. The operands that a transaction has written have sequence numbers of their own.
func (m *mergeRead) cacheKey(seq uint64) cache.Key {
	const resultsFile = 1 << 62
	if seq >= firstOwnSeq {
		return cache.Key{File: resultsFile + m.own.privateID, Offset: seq}
	}
	return cache.Key{File: resultsFile, Offset: seq}
}

// add collects the next older operand and returns nil. If the result as of that operand is cached,
// add returns the result instead. The caller must then end its search and pass the result to apply.
func (m *mergeRead) add(k ikey.Key, operand []byte) (base *storedValue) {
	if base = m.cached(k); base != nil {
		m.tx.noteLive(m.family, ikey.Key{User: k.User}, base)
		return base
	}
	var op operands.Merger
	if m.family.settings.merge != nil {
		op = merger{m.family.settings.merge}
	}
	// The transaction's operands and its snapshot's may have invisible entries between them.
	m.chain.KeepAll = m.chain.KeepAll || k.Seq() >= firstOwnSeq
	m.chain.Add(op, k, operand)
	return nil
}

// A cached result consists of the family's ID (4 bytes), the time of the read (8), the expiry time
// of the value below the operands or -1 (8), the length of the key (4), the epoch (8), the key and
// the value. The result is valid between the two times. An ingest gives all its keys the same
// sequence number, so a reader has to compare the key.
const resultHeaderLen = 32

// cached returns a copy of the cached result as of the operand k, or nil.
func (m *mergeRead) cached(k ikey.Key) *storedValue {
	if !m.family.hasCachedResults.Load() {
		return nil
	}
	h := m.family.db.cache.Get(m.cacheKey(k.Seq()))
	if h == nil {
		return nil
	}
	defer h.Release()
	b := h.Bytes()
	if binary.LittleEndian.Uint64(b[24:]) != m.epoch {
		return nil
	}
	keyEnd := resultHeaderLen + binary.LittleEndian.Uint32(b[20:])
	if binary.LittleEndian.Uint32(b) != m.family.meta.ID || !m.family.meta.Order.Equal(b[resultHeaderLen:keyEnd], k.User) {
		return nil
	}
	readAt := int64(binary.LittleEndian.Uint64(b[4:]))
	expiry := int64(binary.LittleEndian.Uint64(b[12:]))
	v := storedValue{expires: expiry >= 0, expiryMillis: expiry}
	if m.now < readAt || (v.expires && v.expired(m.now)) {
		return nil
	}
	v.bytes = append([]byte{}, b[keyEnd:]...)
	return &v
}

func (m *mergeRead) store(key, value []byte, base *storedValue) {
	f := m.family
	expiry := int64(-1)
	if base != nil && base.expires {
		expiry = max(0, base.expiryMillis)
	}
	h := f.db.cache.Alloc(resultHeaderLen + len(key) + len(value))
	defer h.Release()
	b := binary.LittleEndian.AppendUint32(h.Bytes()[:0], f.meta.ID)
	b = binary.LittleEndian.AppendUint64(b, uint64(m.now))
	b = binary.LittleEndian.AppendUint64(b, uint64(expiry))
	b = binary.LittleEndian.AppendUint32(b, uint32(len(key)))
	b = binary.LittleEndian.AppendUint64(b, m.epoch)
	_ = append(append(b, key...), value...)
	f.db.cache.Replace(m.cacheKey(m.chain.Newest()), h, cache.Normal)
	f.hasCachedResults.Store(true)
}

// apply returns the value that results from the operands. base is the live value below them, or
// nil. The result may alias base. rs is the read state that has the operands.
func (m *mergeRead) apply(rs *readState, key []byte, base *storedValue) (v storedValue, err error) {
	f := m.family
	if f.settings.merge == nil {
		return v, fmt.Errorf("key %s: %w", quoteKey(key), f.missingOperator(""))
	}
	if base != nil {
		v.bytes = base.bytes
		if base.inBlob {
			err = f.readValue(*base, func(b []byte) error {
				v.bytes = append([]byte{}, b...)
				return nil
			})
		}
	}
	if err != nil || m.chain.Len() == 0 {
		return v, err
	}
	var entries iterator.Iterator
	if m.chain.NeedsIterator() {
		it := Iterator{db: f.db, family: f, order: f.meta.Order, readState: rs, readSeq: m.chain.Newest()}
		it.lower, it.upper = key, it.order.Successor(key)
		entries = iterator.NewMerging(it.order, it.openRuns()...)
		defer entries.Close()
	}
	v.bytes, err = m.chain.Apply(merger{f.settings.merge}, key, v.bytes, entries)
	if entries != nil && entries.Err() != nil {
		return v, f.db.readError(entries.Err())
	}
	if err != nil {
		return v, err
	}
	if m.chain.Len() >= minCachedOperands && int64(len(v.bytes)) <= f.db.budget.cache/16 {
		m.store(key, v.bytes, base)
	}
	return v, nil
}
