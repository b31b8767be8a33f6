package importer

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	pebble1 "github.com/cockroachdb/pebble"
	"github.com/cockroachdb/pebble/v2"
	pebblerecord "github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/wal"
	vfs1 "github.com/cockroachdb/pebble/vfs"

	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// openPebble opens a Pebble database. Pebble v2 reads format version 13 and later. Earlier ones,
// which include the default of Pebble v1, need Pebble v1.
func openPebble(j *job) (*source, error) {
	if err := j.linkAll(func(name string) bool { return name != "LOCK" }); err != nil {
		return nil, err
	}
	settings, err := j.readPebbleOptions()
	if err != nil {
		return nil, err
	}
	if err := j.checkPebbleOptions(settings); err != nil {
		return nil, err
	}
	merger, usesWAL := cmp.Or(settings["merger"], pebble.DefaultMerger.Name), settings["disable_wal"] != "true"
	if desc, err := pebble1.Peek(j.view, vfs1.Default); err == nil && uint64(desc.FormatMajorVersion) < uint64(pebble.FormatMinSupported) {
		logNum, err := j.checkPebbleLogs(desc.ManifestFilename, usesWAL)
		if err != nil {
			return nil, err
		}
		return j.openPebble1(merger, logNum)
	}
	desc, err := pebble.Peek(j.view, vfs.Default)
	if err != nil {
		return nil, explainPebbleError(err)
	}
	logNum, err := j.checkPebbleLogs(desc.ManifestFilename, usesWAL)
	if err != nil {
		return nil, err
	}
	return j.openPebble2(merger, logNum)
}

func (j *job) openPebble1(merger string, logNum uint64) (*source, error) {
	opts := &pebble1.Options{ReadOnly: true, Logger: pebbleLogger{}}
	if merger != pebble1.DefaultMerger.Name {
		opts.Merger = &pebble1.Merger{Name: merger, Merge: func(key, _ []byte) (pebble1.ValueMerger, error) {
			return nil, errUnknownMerger(merger, key)
		}}
	}
	db, err := pebble1.Open(j.view, opts)
	if err != nil {
		return nil, explainPebbleError(err)
	}
	levels, err := db.SSTables()
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	warnUnlistedPebbleTables(j, logNum, levels, func(t pebble1.SSTableInfo) uint64 { return uint64(t.BackingSSTNum) })
	keys := pebble1.IterKeyTypePointsOnly
	if db.FormatMajorVersion() >= pebble1.FormatRangeKeys {
		keys = pebble1.IterKeyTypePointsAndRanges
	}
	return j.pebbleSource(db, func() (pebbleIterator, error) { return db.NewIter(&pebble1.IterOptions{KeyTypes: keys}) }), nil
}

func (j *job) openPebble2(merger string, logNum uint64) (*source, error) {
	opts := &pebble.Options{ReadOnly: true, Logger: pebbleLogger{}}
	opts.EventListener = &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}} // the read fails too
	opts.Unsafe.AllowMissingWALDirs = true                                                         // see checkPebbleOptions
	if merger != pebble.DefaultMerger.Name {
		opts.Merger = &pebble.Merger{Name: merger, Merge: func(key, _ []byte) (pebble.ValueMerger, error) {
			return nil, errUnknownMerger(merger, key)
		}}
	}
	db, err := pebble.Open(j.view, opts)
	if err != nil {
		return nil, explainPebbleError(err)
	}
	levels, err := db.SSTables()
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	warnUnlistedPebbleTables(j, logNum, levels, func(t pebble.SSTableInfo) uint64 { return uint64(t.BackingSSTNum) })
	return j.pebbleSource(db, func() (pebbleIterator, error) {
		return db.NewIter(&pebble.IterOptions{KeyTypes: pebble.IterKeyTypePointsAndRanges})
	}), nil
}

// warnUnlistedPebbleTables warns about the tables that are newer than the oldest live WAL, logNum,
// and are not in levels. Such a table may come from a flush whose manifest record is lost.
func warnUnlistedPebbleTables[T any](j *job, logNum uint64, levels [][]T, fileNum func(T) uint64) {
	listed := map[uint64]bool{}
	for _, t := range slices.Concat(levels...) {
		listed[fileNum(t)] = true
	}
	j.warnUnlistedTables(func(num uint64) bool { return num >= logNum && !listed[num] })
}

func errUnknownMerger(name string, key []byte) error {
	return unsupportedf("key %.64q has operands of the merger %q, which only the source's own program has", key, name)
}

// pebbleIterator has the methods that the iterators of both versions of Pebble share.
type pebbleIterator interface {
	First() bool
	Next() bool
	HasPointAndRange() (hasPoint, hasRange bool)
	RangeKeyChanged() bool
	Key() []byte
	ValueAndErr() ([]byte, error)
	Close() error
}

func (j *job) pebbleSource(db io.Closer, newIterator func() (pebbleIterator, error)) *source {
	var spans int64
	scan := func(yield func(pair) bool) (err error) {
		it, err := newIterator()
		if err != nil {
			return err
		}
		defer func() { err = explainPebbleError(cmp.Or(err, it.Close())) }()
		spans = 0
		for ok := it.First(); ok; ok = it.Next() {
			hasPoint, hasRange := it.HasPointAndRange()
			if hasRange && it.RangeKeyChanged() {
				spans++
			}
			if !hasPoint {
				continue
			}
			if value, err := it.ValueAndErr(); err != nil || !yield(pair{key: it.Key(), value: value}) {
				return err
			}
		}
		return nil
	}
	return &source{
		families: []family{{defaultFamily, scan}}, close: db.Close,
		reportLosses: func() { j.warnCount("spans of range keys that were not imported", spans) },
	}
}

// explainPebbleError recognizes the errors of Pebble that do not mean damage.
func explainPebbleError(err error) error {
	switch {
	case err == nil:
	case strings.Contains(err.Error(), "unknown format major version"):
		return unsupportedf("the source was written by a newer release of Pebble: %v", err)
	case strings.Contains(err.Error(), "decompressed into unexpected buffer"):
		// Pebble v1 does not work with the version of the zstd binding that the engine needs.
		return unsupportedf("reading zstd tables in a Pebble format before version 13 needs a kvctl that was built with CGO_ENABLED=0")
	}
	return err
}

// pebbleLogger discards Pebble's log.
type pebbleLogger struct{}

func (pebbleLogger) Infof(string, ...any)              {}
func (pebbleLogger) Errorf(string, ...any)             {}
func (pebbleLogger) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

// checkPebbleOptions refuses the settings that prevent a correct import.
func (j *job) checkPebbleOptions(settings map[string]string) error {
	for _, key := range []string{"wal_dir", "secondary_dir"} {
		if dir := settings[key]; dir != "" && !sameDir(dir, j.from) {
			return unsupportedf("the source keeps WAL files in %s: in a copy of the source, add those files and remove %s from the OPTIONS file", dir, key)
		}
	}
	return checkComparator(cmp.Or(settings["comparer"], bytewiseComparator))
}

func sameDir(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// readPebbleOptions returns the settings of the newest OPTIONS file, if there is one.
func (j *job) readPebbleOptions() (map[string]string, error) {
	newest, newestNum := "", uint64(0)
	for _, name := range j.sourceFiles("OPTIONS-*") {
		if t, num, _ := filename.Parse(name); t == filename.Options && num >= newestNum {
			newest, newestNum = name, num
		}
	}
	if newest == "" {
		return nil, nil
	}
	text, err := os.ReadFile(filepath.Join(j.from, newest))
	settings := map[string]string{}
	for line := range strings.Lines(string(text)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		settings[key] = value
	}
	return settings, err
}

// checkPebbleLogs looks for damage in the manifest and the WAL. Pebble takes such damage for the
// end of the file, and would ignore the records after it. It does not notice a missing WAL either.
// checkPebbleLogs returns the number of the oldest live WAL.
func (j *job) checkPebbleLogs(manifest string, usesWAL bool) (logNum uint64, _ error) {
	if manifest == "" {
		return 0, damagedf("no marker file or CURRENT names the manifest")
	}
	// A record starts with the fields that LevelDB has too. apply fails at the first other field.
	var state levelDBState
	if err := readRecords(manifest, func(rec []byte) error {
		_ = state.apply(rec)
		return nil
	}); err != nil {
		return 0, err
	}
	// Any WAL from logNum on counts, because Pebble v2 can replace that WAL without a new record.
	missing := usesWAL
	for _, name := range j.sourceFiles("*.log") {
		if num, _, ok := wal.ParseLogFilename(name); ok {
			if err := j.checkPebbleWAL(name, uint32(num)); err != nil {
				return 0, err
			}
			missing = missing && uint64(num) < state.logNum
		}
	}
	if missing {
		j.warnMissingWAL()
	}
	return state.logNum, nil
}

func (j *job) checkPebbleWAL(name string, num uint32) error {
	data, err := os.ReadFile(filepath.Join(j.from, name))
	if err != nil {
		return err
	}
	end, clean := pebbleWALEnd(data, num)
	if clean || allZero(data[end:]) {
		return nil
	}
	// Pebble ends a closed WAL with an empty fragment that has the next log number.
	trailer := binary.LittleEndian.AppendUint32([]byte{0, 0, 0, 0, 0, 0, 5}, num+1)
	for at := end + 1; at < len(data); at++ {
		if startsPebbleRecord(data[at:], num) || bytes.HasPrefix(data[at:], trailer) {
			return errDamagedLog(name, int64(end), int64(at))
		}
	}
	j.warnTornTail(name, int64(end))
	return nil
}

// The sizes of the two kinds of fragment header in Pebble's WAL.
const (
	recyclableHeaderLen = record.RecyclableHeaderLen
	syncHeaderLen       = recyclableHeaderLen + 8
)

// pebbleWALEnd returns the offset of the first record that Pebble cannot read. clean is true if
// there is no such record.
func pebbleWALEnd(data []byte, num uint32) (end int, clean bool) {
	r := callWithNumber(pebblerecord.NewReader, bytes.NewReader(data), num)
	for {
		end = min(int(r.Offset()), len(data))
		rec, err := r.Next()
		if err == io.EOF {
			return end, true
		} else if err == nil {
			_, err = io.Copy(io.Discard, rec)
		}
		if err == nil {
			continue
		}
		// A record starts in the next block if this one has no room for a header.
		if next := min(end+record.BlockSize-end%record.BlockSize, len(data)); next-end < syncHeaderLen && allZero(data[end:next]) {
			end = next
		}
		return end, false
	}
}

// callWithNumber converts num to the type of Pebble's file numbers, which has no exported name.
func callWithNumber[N ~uint64](newReader func(io.Reader, N) *pebblerecord.Reader, r io.Reader, num uint32) *pebblerecord.Reader {
	return newReader(r, N(num))
}

// startsPebbleRecord reports whether b starts with the intact first fragment of a record of log
// num. The header has a masked checksum (4 bytes), a length (2), a type (1) and the log number (4).
func startsPebbleRecord(b []byte, num uint32) bool {
	if len(b) < recyclableHeaderLen || binary.LittleEndian.Uint32(b[7:]) != num {
		return false
	}
	size := int(binary.LittleEndian.Uint16(b[4:]))
	switch b[6] {
	case 5, 6:
		size += recyclableHeaderLen
	case 9, 10:
		size += syncHeaderLen
	default:
		return false
	}
	if size > len(b) {
		return false
	}
	crc := crc32.Checksum(b[6:size], castagnoli)
	return binary.LittleEndian.Uint32(b) == (crc>>15|crc<<17)+0xa282ead8
}
