package importer

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/dgraph-io/badger/v4"
	"github.com/dgraph-io/badger/v4/options"
	"github.com/dgraph-io/badger/v4/skl"
	"github.com/dgraph-io/badger/v4/table"
	"github.com/dgraph-io/ristretto/v2/z"
)

// Constants of Badger's format that its package does not export.
const (
	badgerFormat       = 8 // the manifest version of Badger v3 and v4
	badgerLogHeaderLen = 20
	badgerMergeBit     = 1 << 3 // the entry is an operand of a MergeOperator
	badgerTxnBit       = 1 << 6 // the entry counts only if its transaction's end follows
)

// openBadger opens a database of Badger v3 or v4.
func openBadger(j *job) (*source, error) {
	s := &badgerSource{now: j.now.Time}
	opts := badger.DefaultOptions(j.view).WithReadOnly(true).WithLogger(&s.log).WithMetricsEnabled(false).
		WithVerifyValueChecksum(true).WithBlockCacheSize(16 << 20)
	err := j.linkAll(func(name string) bool {
		if filepath.Ext(name) == ".vlog" { // a crash can leave an empty one, which Badger would extend
			info, err := os.Stat(filepath.Join(j.from, name))
			return err != nil || info.Size() > 0
		}
		return name == badger.ManifestFilename || name == badger.KeyRegistryFileName || filepath.Ext(name) == ".sst"
	})
	if err != nil {
		return nil, err
	}
	if err := j.checkBadgerFiles(&opts); err != nil {
		return nil, err
	}
	for _, name := range j.sourceFiles("*.mem") {
		memory, err := j.copyBadgerWAL(name)
		if err != nil {
			return nil, err
		}
		opts.MemTableSize = max(opts.MemTableSize, memory)
	}
	// Managed mode reads the versions of an ordinary database too.
	if s.db, err = badger.OpenManaged(opts); err != nil {
		return nil, err
	}
	return &source{families: []family{{defaultFamily, s.scan}}, close: s.db.Close, reportLosses: func() {
		j.warnCount("pairs that were imported without their UserMeta byte", s.userMeta)
		j.warnCount("older versions of keys that were not imported", s.oldVersions)
		j.warnCount("expiry times that were moved back to the end of the year 9999", s.distantExpiry)
	}}, nil
}

// checkBadgerFiles checks the manifest, the key registry and the tables, and adapts opts to them.
// Badger's iterators silently end a table at a damaged block, and its Open panics in another
// goroutine if an index is damaged.
func (j *job) checkBadgerFiles(opts *badger.Options) error {
	manifest, err := readBadgerManifest(opts)
	if err != nil {
		return err
	}
	registry, err := badger.OpenKeyRegistry(badger.KeyRegistryOptions{Dir: j.view, ReadOnly: true})
	if errors.Is(err, badger.ErrEncryptionKeyMismatch) {
		return unsupportedf("the source is encrypted, and Cambium does not encrypt its files: export it with Badger's backup and restore it without a key")
	} else if err != nil {
		return err
	}
	_ = registry.Close() // nothing was written
	j.warnUnlistedTables(func(id uint64) bool {
		_, listed := manifest.Tables[id]
		return !listed
	})
	opts.MaxLevels = max(opts.MaxLevels, len(manifest.Levels))
	for id, t := range manifest.Tables {
		if err := j.ctx.Err(); err != nil {
			return err
		}
		path := table.NewFilename(id, j.view)
		if err := checkBadgerTable(path, t.Compression); err != nil {
			return err
		}
		j.bar.Add(1)
	}
	return nil
}

// readBadgerManifest also sets opts.ExternalMagicVersion, which the application chooses.
func readBadgerManifest(opts *badger.Options) (m badger.Manifest, _ error) {
	f, err := os.Open(filepath.Join(opts.Dir, badger.ManifestFilename))
	if err != nil {
		return m, err
	}
	defer f.Close()
	var head [8]byte
	if _, err := f.ReadAt(head[:], 0); err != nil {
		return m, fmt.Errorf("read MANIFEST: %w", err)
	}
	if v := binary.BigEndian.Uint16(head[6:]); string(head[:4]) == "Bdgr" && v != badgerFormat {
		return m, unsupportedf("the manifest has version %d, but only Badger v3 and v4 are supported: convert the source with Badger's backup and restore", v)
	}
	opts.ExternalMagicVersion = binary.BigEndian.Uint16(head[4:])
	m, end, err := badger.ReplayManifestFile(f, opts.ExternalMagicVersion, *opts)
	if err != nil {
		return m, err
	}
	if n, _ := f.ReadAt(head[:1], end); n > 0 { // Badger would delete the tables of the lost records
		return m, damagedf("MANIFEST at %#x: the record is incomplete", end)
	}
	return m, nil
}

func checkBadgerTable(path string, compression options.CompressionType) error {
	f, err := z.OpenMmapFile(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	err = recovered(func() error {
		t, err := table.OpenTable(f, table.Options{ReadOnly: true, BlockSize: 4 << 10, Compression: compression})
		if err != nil {
			return err
		}
		defer t.Close(-1)
		return t.VerifyChecksum()
	})
	if err != nil { // usually a panic, whose text does not help
		return damagedf("%s has a damaged block or index", filepath.Base(path))
	}
	return nil
}

// copyBadgerWAL copies the committed entries of a memtable's WAL to the view, because a read-only
// Badger refuses a file that has anything after them. It returns the memory that the entries need.
func (j *job) copyBadgerWAL(name string) (memory int64, _ error) {
	data, err := os.ReadFile(filepath.Join(j.from, name))
	if err != nil {
		return 0, err
	}
	at, committed := badgerLogHeaderLen, 0
	for at < len(data) {
		size := badgerEntryLen(data[at:], math.MaxInt32)
		if size == 0 {
			break
		}
		if data[at]&badgerTxnBit == 0 {
			committed = at + size
		}
		at += size
		memory += int64(size + skl.MaxNodeSize)
	}
	used := len(bytes.TrimRight(data, "\x00"))
	for next := at + 1; next < used; next++ {
		if badgerEntryLen(data[next:], 64<<10) > 0 { // the limit keeps the search fast
			return 0, errDamagedLog(name, int64(at), int64(next))
		}
	}
	if end := max(committed, badgerLogHeaderLen); used > end {
		j.warnTornTail(name, int64(end))
	}
	if committed == 0 {
		return 0, nil
	}
	return memory, os.WriteFile(filepath.Join(j.view, name), data[:committed], 0o600)
}

// badgerEntryLen returns the size of the log entry at the start of b, or 0 if there is no intact
// one of at most limit bytes. An entry has two bytes of flags, three varints (the lengths of the
// key and the value, and the expiry time), the key, the value and a checksum.
func badgerEntryLen(b []byte, limit int) int {
	b = b[:min(len(b), limit)]
	var fields [3]uint64
	header := 2
	for i := range fields {
		var n int
		if fields[i], n = binary.Uvarint(b[min(header, len(b)):]); n <= 0 {
			return 0
		}
		header += n
	}
	keyLen, valueLen := fields[0], fields[1]
	end := uint64(header) + keyLen + valueLen
	if keyLen == 0 || max(keyLen, valueLen, end+crc32.Size) > uint64(len(b)) ||
		crc32.Checksum(b[:end], castagnoli) != binary.BigEndian.Uint32(b[end:]) {
		return 0
	}
	return int(end) + crc32.Size
}

// badgerSource is an open Badger database, with the counts of what its last scan left out.
type badgerSource struct {
	db  *badger.DB
	log badgerLogger
	now time.Time

	userMeta, oldVersions, distantExpiry int64
}

func (s *badgerSource) scan(yield func(pair) bool) error {
	s.userMeta, s.oldVersions, s.distantExpiry = 0, 0, 0
	txn := s.db.NewTransactionAt(math.MaxUint64, false)
	defer txn.Discard()
	it := txn.NewIterator(badger.IteratorOptions{AllVersions: true})
	defer it.Close()
	var p pair
	for it.Rewind(); it.Valid(); {
		newest := it.Item()
		p.key = newest.KeyCopy(p.key)
		live, operand := s.isLive(newest), isBadgerOperand(newest)
		if live {
			if err := s.load(newest, &p); err != nil || !yield(p) {
				return err
			}
		}
		for it.Next(); it.Valid() && bytes.Equal(it.Item().Key(), p.key); it.Next() {
			if !s.isLive(it.Item()) {
				operand = false // a merge ends at a deleted version
			} else {
				s.oldVersions++
				if operand {
					return unsupportedf("key %.64q has unmerged operands: start and stop its MergeOperator in the source's own program", p.key)
				}
			}
		}
	}
	return nil
}

// isLive is like the negation of Item.IsDeletedOrExpired, but at the time of the import's start.
func (s *badgerSource) isLive(item *badger.Item) bool {
	if at := item.ExpiresAt(); at != 0 {
		return at > uint64(s.now.Unix())
	}
	return !item.IsDeletedOrExpired()
}

// isBadgerOperand reports whether a MergeOperator has added item. Only Item.String shows the flags.
func isBadgerOperand(item *badger.Item) bool {
	text := item.String()
	flags, _ := strconv.ParseUint(text[strings.LastIndexByte(text, '=')+1:], 16, 8)
	return flags&badgerMergeBit != 0
}

// lastExpiry is the last second of the year 9999, which is the engine's limit.
const lastExpiry = 253402300799

// load sets the value and the expiry time of p.
func (s *badgerSource) load(item *badger.Item, p *pair) (err error) {
	p.expires = time.Time{}
	if at := item.ExpiresAt(); at != 0 {
		p.expires = time.Unix(int64(min(at, lastExpiry)), 0)
	}
	if item.ExpiresAt() > lastExpiry {
		s.distantExpiry++
	}
	if item.UserMeta() != 0 {
		s.userMeta++
	}
	p.value, err = item.ValueCopy(p.value)
	if logged := s.log.firstError.Load(); logged != nil {
		return damagedf("the value of key %.64q is damaged, or its value log is missing or in a separate ValueDir: %s", p.key, *logged)
	}
	return err
}

// badgerLogger keeps the first error in Badger's log. If Badger cannot read a value, it logs an
// error and returns an empty value.
type badgerLogger struct{ firstError atomic.Pointer[string] }

func (l *badgerLogger) Errorf(format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	if _, cause, ok := strings.Cut(message, " Error: "); ok {
		message = cause
	}
	message, _, _ = strings.Cut(message, "\n")
	l.firstError.CompareAndSwap(nil, &message)
}

func (*badgerLogger) Warningf(string, ...any) {}
func (*badgerLogger) Infof(string, ...any)    {}
func (*badgerLogger) Debugf(string, ...any)   {}
