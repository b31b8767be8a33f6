package sidecar

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

// CloseRecord states how much of the manifest and the WAL was durable when a database was closed.
// Both files are only ever appended to, so the record stays true for as long as they exist.
type CloseRecord struct {
	DBID     string
	Manifest uint64 // file number of the manifest
	Edits    uint64 // number of records in the manifest
	Log      uint64 // file number of the last WAL segment, or 0 if there is none
	LogBytes uint64 // length of that segment
}

// CloseRecordLen is the length of CAMBIUM-CLOSED, unless the database ID is unusually long.
const CloseRecordLen = 4096

const (
	closeRecordHeader = "cambium-closed 1\n"
	closeRecordFields = 5 * 8
)

// Encode returns the contents of CAMBIUM-CLOSED.
func (c CloseRecord) Encode() []byte {
	b := []byte(closeRecordHeader)
	for _, v := range []uint64{c.Manifest, c.Edits, c.Log, c.LogBytes, uint64(len(c.DBID))} {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	b = append(b, c.DBID...)
	b = binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	return append(b, make([]byte, max(0, CloseRecordLen-len(b)))...)
}

// DecodeCloseRecord decodes the contents of CAMBIUM-CLOSED. It returns the zero record if b is
// empty or all zeros. Malformed contents produce a corrupt.Error that names path.
func DecodeCloseRecord(path string, b []byte) (CloseRecord, error) {
	if bytes.Count(b, []byte{0}) == len(b) {
		return CloseRecord{}, nil
	}
	rest, ok := bytes.CutPrefix(b, []byte(closeRecordHeader))
	if !ok || len(rest) < closeRecordFields+4 {
		return CloseRecord{}, corrupt.Errorf(path, 0, "not a version 1 record of a clean close")
	}
	field := func(i int) uint64 { return binary.LittleEndian.Uint64(rest[8*i:]) }
	if field(4) > uint64(len(rest)-closeRecordFields-4) {
		return CloseRecord{}, corrupt.Errorf(path, 0, "database ID of %d bytes does not fit in the file", field(4))
	}
	id := rest[closeRecordFields:][:field(4)]
	end := len(closeRecordHeader) + closeRecordFields + len(id)
	if want, got := binary.LittleEndian.Uint32(b[end:]), crc32.Checksum(b[:end], castagnoli); want != got {
		return CloseRecord{}, corrupt.Errorf(path, 0, "checksum mismatch: crc32c want %08x got %08x", want, got)
	}
	return CloseRecord{DBID: string(id), Manifest: field(0), Edits: field(1), Log: field(2), LogBytes: field(3)}, nil
}
