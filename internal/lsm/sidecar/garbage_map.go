package sidecar

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// ManifestState identifies the exact contents of a database's manifest. Both Cambium and RocksDB
// start a new manifest whenever they open a database for writing, so an unchanged state means that
// the database has not been modified.
type ManifestState struct {
	DBID          string
	Manifest      uint64 // file number of the manifest
	ManifestBytes uint64
	ManifestCRC   uint32 // CRC-32C of the whole manifest
}

// BlobGarbage lists the dead records of one blob file.
type BlobGarbage struct {
	Num     uint64
	Punched bool // every page that holds only dead records has been punched
	Dead    *blob.DeadSet
}

const garbageMapHeader = "cambium-dead 1\n"

// EncodeGarbageMap returns the contents of CAMBIUM-DEAD. files must be sorted by file number.
func EncodeGarbageMap(s ManifestState, files []BlobGarbage) []byte {
	b := append([]byte(garbageMapHeader), s.encode()...)
	b = binary.AppendUvarint(b, uint64(len(files)))
	for _, f := range files {
		b = binary.AppendUvarint(b, f.Num)
		punched := uint64(0)
		if f.Punched {
			punched = 1
		}
		b = f.Dead.Encode(binary.AppendUvarint(b, punched))
	}
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func (s ManifestState) encode() []byte {
	b := binary.AppendUvarint(nil, uint64(len(s.DBID)))
	b = append(b, s.DBID...)
	b = binary.AppendUvarint(b, s.Manifest)
	b = binary.AppendUvarint(b, s.ManifestBytes)
	return binary.AppendUvarint(b, uint64(s.ManifestCRC))
}

// DecodeGarbageMap decodes the contents of CAMBIUM-DEAD. It returns nil and no error if the file
// was written for a state other than s. Malformed contents produce a corrupt.Error that names path.
func DecodeGarbageMap(path string, b []byte, s ManifestState) ([]BlobGarbage, error) {
	if len(b) < len(garbageMapHeader)+4 || !strings.HasPrefix(string(b), garbageMapHeader) {
		return nil, corrupt.Errorf(path, 0, "not a version 1 map of dead blob records")
	}
	body, sum := b[:len(b)-4], binary.LittleEndian.Uint32(b[len(b)-4:])
	if got := crc32.Checksum(body, castagnoli); got != sum {
		return nil, corrupt.Errorf(path, 0, "checksum mismatch: crc32c want %08x got %08x", sum, got)
	}
	rest, matches := strings.CutPrefix(string(body[len(garbageMapHeader):]), string(s.encode()))
	if !matches {
		return nil, nil
	}
	files, err := decodeBlobGarbage([]byte(rest))
	if err != nil {
		return nil, corrupt.Errorf(path, int64(len(body)-len(rest)), "%w", err)
	}
	return files, nil
}

func decodeBlobGarbage(b []byte) (files []BlobGarbage, err error) {
	next := func() (v uint64) {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			err = errors.New("list of blob files is truncated")
			return 0
		}
		b = b[n:]
		return v
	}
	for n := next(); n > 0 && err == nil; n-- {
		f := BlobGarbage{Num: next(), Punched: next() == 1}
		if err == nil {
			f.Dead, b, err = blob.DecodeDeadSet(b)
		}
		if err == nil && len(files) > 0 && files[len(files)-1].Num >= f.Num {
			err = errors.New("blob file numbers are not in ascending order")
		}
		files = append(files, f)
	}
	if err == nil && len(b) > 0 {
		err = errors.New("unexpected bytes after the last blob file")
	}
	if err != nil {
		return nil, err
	}
	return files, nil
}
