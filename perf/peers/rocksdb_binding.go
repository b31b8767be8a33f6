//go:build cgo && !norocksdb

package peers

/*
#cgo CXXFLAGS: -std=c++20 -g0
#cgo LDFLAGS: -lrocksdb -lstdc++
#cgo noescape peers_get
#cgo nocallback peers_get
#include <stdlib.h>
#include "rocksdb_binding.h"
*/
import "C"

import (
	"errors"
	"time"
	"unsafe"

	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/report"
)

// rocksLibrary describes the RocksDB library that is linked into this program.
func rocksLibrary() (version, defaultCompression, cacheKind string) {
	return C.GoString(C.peers_version()), C.GoString(C.peers_default_compression()), C.GoString(C.peers_cache_kind())
}

// rocksDB is an open RocksDB database. See rocksdb_binding.h.
type rocksDB struct{ c *C.peers_db }

func rocksError(text *C.char) error {
	if text == nil {
		return nil
	}
	defer C.free(unsafe.Pointer(text))
	return errors.New("rocksdb: " + C.GoString(text))
}

func cBytes(b []byte) *C.char { return (*C.char)(unsafe.Pointer(unsafe.SliceData(b))) }

// goBytes returns b without copying it, or nil if b is absent.
func goBytes(b C.peers_bytes) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(b.data)), b.size) }

func cBool(b bool) C.int {
	if b {
		return 1
	}
	return 0
}

func openRocks(dir, options string, cache int64, sync bool) (rocksDB, error) {
	cDir, cOptions := C.CString(dir), C.CString(options)
	defer C.free(unsafe.Pointer(cDir))
	defer C.free(unsafe.Pointer(cOptions))
	var db *C.peers_db
	err := rocksError(C.peers_open(cDir, cOptions, C.size_t(cache), cBool(sync), &db))
	return rocksDB{db}, err
}

func (db rocksDB) close()                   { C.peers_close(db.c) }
func (db rocksDB) flush() error             { return rocksError(C.peers_flush(db.c)) }
func (db rocksDB) flushWAL(sync bool) error { return rocksError(C.peers_flush_wal(db.c, cBool(sync))) }

func (db rocksDB) property(name string) int64 {
	cName := C.CString(name)
	defer C.free(unsafe.Pointer(cName))
	return int64(C.peers_property(db.c, cName))
}

func (db rocksDB) put(key, value []byte) error {
	return rocksError(C.peers_put(db.c, cBytes(key), C.size_t(len(key)), cBytes(value), C.size_t(len(value))))
}

func (db rocksDB) write(ops []adapter.Op) error {
	var data []byte
	var sizes []C.int64_t
	for _, op := range ops {
		data, sizes = append(data, op.Key...), append(sizes, C.int64_t(len(op.Key)))
		if op.Delete {
			sizes = append(sizes, -1)
		} else {
			data, sizes = append(data, op.Value...), append(sizes, C.int64_t(len(op.Value)))
		}
	}
	return rocksError(C.peers_write(db.c, cBytes(data), unsafe.SliceData(sizes), C.size_t(len(ops))))
}

// Get implements adapter.Engine.
func (db rocksDB) Get(key []byte, use func([]byte)) (bool, error) {
	var value C.peers_bytes
	var pins unsafe.Pointer
	size := C.int64_t(len(key))
	err := rocksError(C.peers_get(db.c, cBytes(key), &size, 1, &value, &pins))
	defer C.peers_unpin(pins)
	if value.data == nil {
		return false, err
	}
	use(goBytes(value))
	return true, nil
}

// MultiGet implements adapter.MultiGetter.
func (db rocksDB) MultiGet(keys [][]byte, use func(i int, value []byte)) error {
	var data []byte
	sizes, values := make([]C.int64_t, len(keys)), make([]C.peers_bytes, len(keys))
	for i, key := range keys {
		data, sizes[i] = append(data, key...), C.int64_t(len(key))
	}
	var pins unsafe.Pointer
	err := rocksError(C.peers_get(db.c, cBytes(data), unsafe.SliceData(sizes), C.size_t(len(keys)), unsafe.SliceData(values), &pins))
	defer C.peers_unpin(pins)
	for i, v := range values {
		if v.data != nil {
			use(i, goBytes(v))
		}
	}
	return err
}

// Scan implements adapter.Engine.
func (db rocksDB) Scan(start []byte, limit int, visit func(key, value []byte)) (int, error) {
	n := 0
	e := C.peers_seek(db.c, cBytes(start), C.size_t(len(start)))
	for ; e.key.data != nil; e = C.peers_next(e.iterator) {
		visit(goBytes(e.key), goBytes(e.value))
		n++
		if n == limit {
			break
		}
	}
	return n, rocksError(C.peers_close_iterator(e.iterator))
}

// rocksReasons maps the common values of RocksDB's CompactionReason to names.
var rocksReasons = map[int]string{
	1: "l0files", 2: "size", 3: "space amplification", 4: "size ratio", 5: "sorted runs",
	9: "manual", 10: "marked", 11: "bottommost", 12: "ttl", 15: "periodic", 17: "blob garbage",
}

// stats returns RocksDB's counters and levels. It does not set FlushBytes.
func (db rocksDB) stats() adapter.Stats {
	var c C.peers_counts
	C.peers_read_counts(db.c, &c)
	s := adapter.Stats{Debt: db.property("rocksdb.estimate-pending-compaction-bytes")}
	for i, tables := range c.level_tables {
		level := report.LevelStats{Level: i, Tables: int(tables), Bytes: int64(c.level_bytes[i])}
		level.Runs = min(1, level.Tables)
		if i == 0 {
			level.Runs = level.Tables
		}
		s.Levels = append(s.Levels, level)
	}
	add := func(cause string, level int, reason string, bytes C.uint64_t) {
		if bytes > 0 {
			s.Writes = append(s.Writes, report.WriteRow{Cause: cause, Level: level, Reason: reason, Bytes: int64(bytes)})
		}
	}
	add("wal", -1, "", c.wal)
	add("flush", 0, "", c.flush)
	add("flush", 0, "recovery", c.other)
	for level := range c.compaction {
		for reason, bytes := range c.compaction[level] {
			add("compaction", level, rocksReasons[reason], bytes)
		}
	}
	add("blob", -1, "", c.blob)
	s.Stalls = report.StallStats{Count: int64(c.stalls), Total: time.Duration(c.stall_micros) * time.Microsecond}
	if s.Stalls.Total > 0 {
		s.Stalls.ByCause = map[string]time.Duration{"write controller": s.Stalls.Total}
	}
	checks := int64(c.filter_negatives + c.filter_positives)
	s.Reads = report.ReadStats{
		Gets: int64(c.keys_read), TablesProbed: checks,
		FilterChecks: checks, FilterNegatives: int64(c.filter_negatives),
		FilterFalsePositives: int64(c.filter_positives - c.filter_true_positives),
		BlockReads:           int64(c.cache_misses), BlockBytes: int64(c.cache_bytes_read_in),
		CacheHits: int64(c.cache_hits), CacheMisses: int64(c.cache_misses),
	}
	return s
}
