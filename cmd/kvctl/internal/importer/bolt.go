package importer

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// openBolt opens a bbolt file. It needs no view, because a read-only bbolt writes nothing.
func openBolt(j *job) (_ *source, err error) {
	path, err := j.findBoltFile()
	if err != nil {
		return nil, err
	}
	db, err := bolt.Open(path, 0, &bolt.Options{ReadOnly: true, Timeout: time.Nanosecond})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, errSourceLocked(path)
	} else if err != nil {
		return nil, err
	}
	tx, err := db.Begin(false)
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	s := &boltSource{}
	s.close = func() error { return errors.Join(tx.Rollback(), db.Close()) }
	s.reportLosses = func() {
		for _, sequence := range s.sequences {
			j.warnf("the sequence number of a bucket was not imported: %s", sequence)
		}
	}
	if err := recovered(func() error { return s.load(tx) }); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return &s.source, nil
}

// findBoltFile returns the source if it is a bbolt file, or else the only such file in it.
func (j *job) findBoltFile() (string, error) {
	paths := []string{j.from}
	for _, name := range j.sourceFiles("*") {
		paths = append(paths, filepath.Join(j.from, name))
	}
	var found []string
	for _, path := range paths {
		if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
			continue
		}
		meta, err := readBoltMeta(path, 0)
		if errors.Is(err, os.ErrPermission) {
			return "", err
		}
		if err == nil && binary.NativeEndian.Uint32(meta) == 0xed0cdaed {
			found = append(found, path)
		}
	}
	switch len(found) {
	case 0:
		return "", invalidf("the source is neither a directory nor a bbolt file")
	case 1:
		return found[0], nil
	}
	return "", invalidf("the directory has several bbolt files: choose one of %s", strings.Join(found, ", "))
}

// readBoltMeta returns the contents of the meta page at offset. They have a magic number at offset
// 0, the root page at 16, the freelist page at 32, the transaction ID at 48 and a checksum at 56.
func readBoltMeta(path string, offset int) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	const pageHeaderLen, metaLen = 16, 64
	meta := make([]byte, metaLen)
	_, err = f.ReadAt(meta, int64(offset+pageHeaderLen))
	return meta, err
}

// checkBoltFile checks the size of the file and all pages that are in use. If the newer meta page
// is damaged, bbolt silently goes back by one transaction.
func checkBoltFile(tx *bolt.Tx) error {
	path := tx.DB().Path()
	if info, err := os.Stat(path); err != nil {
		return err
	} else if info.Size() < tx.Size() {
		return damagedf("%s has %d bytes, want at least %d", path, info.Size(), tx.Size())
	}
	var current []byte
	for page := range 2 {
		meta, err := readBoltMeta(path, page*tx.DB().Info().PageSize)
		if err != nil {
			return err
		}
		sum, end := fnv.New64a(), len(meta)-8
		sum.Write(meta[:end])
		if sum.Sum64() != binary.NativeEndian.Uint64(meta[end:]) {
			return damagedf("meta page %d of %s has a wrong checksum", page, path)
		}
		if current == nil && binary.NativeEndian.Uint64(meta[48:]) == uint64(tx.ID()) {
			current = meta
		}
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	pageSize := int64(tx.DB().Info().PageSize)
	pages := boltPages{f, uint64(pageSize), make([]bool, tx.Size()/pageSize)}
	root, freelist := binary.NativeEndian.Uint64(current[16:]), binary.NativeEndian.Uint64(current[32:])
	if freelist != math.MaxUint64 { // a file that is written with NoFreelistSync has none
		err = pages.checkFreelist(freelist)
	}
	return cmp.Or(err, pages.checkTree(root, nil, nil))
}

// boltSource is an open bbolt file.
type boltSource struct {
	source
	sequences []string // describes the buckets whose sequence number is in use
}

// load checks the file and creates a family for each bucket.
func (s *boltSource) load(tx *bolt.Tx) error {
	if err := checkBoltFile(tx); err != nil {
		return err
	}
	if err := tx.ForEach(func(name []byte, b *bolt.Bucket) error { return s.addBucket(escapeBucketName(name), b) }); err != nil {
		return err
	}
	var first error
	for err := range tx.Check() {
		if first == nil {
			first = err
		}
	}
	if !slices.ContainsFunc(s.families, func(f family) bool { return f.name == defaultFamily }) {
		s.families = slices.Insert(s.families, 0, family{defaultFamily, func(func(pair) bool) error { return nil }})
	}
	return first
}

// addBucket adds the families of b and of the buckets in it.
func (s *boltSource) addBucket(name string, b *bolt.Bucket) error {
	if b == nil {
		return damagedf("bucket %s cannot be found by its name", name)
	}
	if n := b.Sequence(); n != 0 {
		s.sequences = append(s.sequences, fmt.Sprintf("%s is at %d", name, n))
	}
	s.families = append(s.families, family{name, func(yield func(pair) bool) error {
		c := b.Cursor()
		for key, value := c.First(); key != nil; key, value = c.Next() {
			if isBucket := value == nil && b.Bucket(key) != nil; !isBucket && !yield(pair{key: key, value: value}) {
				break
			}
		}
		return nil
	}})
	return b.ForEachBucket(func(child []byte) error { return s.addBucket(name+"/"+escapeBucketName(child), b.Bucket(child)) })
}

// escapeBucketName replaces "/", "%" and each byte that is not part of a printable UTF-8 character
// with %XX. url.PathUnescape reverses it.
func escapeBucketName(name []byte) string {
	var out strings.Builder
	for len(name) > 0 {
		r, size := utf8.DecodeRune(name)
		if r == '/' || r == '%' || r == utf8.RuneError || !unicode.IsPrint(r) {
			size = 1
			fmt.Fprintf(&out, "%%%02X", name[0])
		} else {
			out.Write(name[:size])
		}
		name = name[size:]
	}
	return out.String()
}
