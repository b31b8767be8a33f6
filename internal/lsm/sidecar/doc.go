// Package sidecar encodes and decodes the files that Cambium adds to a RocksDB database directory.
// RocksDB ignores them.
//
// CAMBIUM-LEDGER holds the number of bytes written over the life of the directory, by cause.
//
//	b, err := sidecar.WriteStats{DBID: id, Since: now, Rows: rows}.Encode()
//	stats, err := sidecar.DecodeWriteStats("data/CAMBIUM-LEDGER", b)
//
// CAMBIUM-DEAD holds the garbage map, which lists the dead records of each blob file. A database
// writes it on Close, so that the next Open does not have to scan the tables to rebuild the map.
// The file is valid only as long as the manifest is unchanged.
//
//	b := sidecar.EncodeGarbageMap(state, files)
//	files, err := sidecar.DecodeGarbageMap("data/CAMBIUM-DEAD", b, state)
//
// CAMBIUM-CLOSED holds the lengths of the manifest and the WAL at the last clean close, so that
// recovery can tell damage from a torn tail. It holds zeros while the database is open.
//
//	b := sidecar.CloseRecord{DBID: id, Manifest: 5, Edits: 9, Log: 7, LogBytes: n}.Encode()
//	closed, err := sidecar.DecodeCloseRecord("data/CAMBIUM-CLOSED", b)
//
// EncodeJSON and DecodeJSON frame the catalogs of backups and the reports of repairs.
//
// The functions do no I/O and keep no state.
//
// # Format of CAMBIUM-LEDGER
//
//	cambium-ledger 1 8f3a11c2   format version, and the CRC-32C of all bytes after this line
//	{"db_id":"...", ...}        WriteStats as JSON
//	spaces                      up to a multiple of 4096 bytes
//
// The padding makes the file's length equal to the space that it takes on disk, and to the bytes
// that the kernel counts for writing it.
//
// # Format of CAMBIUM-CLOSED
//
//	"cambium-closed 1\n"
//	manifest number, number of edits, WAL number, WAL length, length of the database ID
//	database ID
//	CRC-32C of all preceding bytes
//	zeros up to 4096 bytes
//
// The checksum is a little-endian fixed32, and the other numbers are little-endian fixed64.
//
// # Format of CAMBIUM-DEAD
//
//	file      = "cambium-dead 1\n", state, number of blob files, blob file*, checksum
//	state     = length of the database ID, database ID, manifest number, manifest length,
//	            CRC-32C of the manifest
//	blob file = file number, 1 if all dead pages are punched and otherwise 0, dead records
//	checksum  = CRC-32C of all preceding bytes (little-endian fixed32)
//
// All other numbers are varints. The blob files are sorted by file number. blob.DeadSet.Encode
// defines the encoding of the dead records.
package sidecar

import "hash/crc32"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)
