package engine

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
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
