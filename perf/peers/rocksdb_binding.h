//go:build cgo && !norocksdb

// The part of RocksDB that the benchmark uses. It compiles against RocksDB 7.8 to 11.8, whereas a
// release of the Go binding grocksdb supports one RocksDB release. It also exposes counters that
// RocksDB's C API lacks.
//
// An error is a string that the caller must free, or NULL on success. A database is thread-safe.
#ifndef CAMBIUM_PEERS_ROCKSDB_BINDING_H
#define CAMBIUM_PEERS_ROCKSDB_BINDING_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

enum { peers_levels = 7, peers_reasons = 32 };

typedef struct {
  uint64_t flush;                                   // table bytes written by flushes
  uint64_t other;                                   // table bytes from recovery or ingestion
  uint64_t compaction[peers_levels][peers_reasons]; // table bytes by output level and reason
  uint64_t blob;                                    // bytes of blob files
  uint64_t wal;                                     // WAL bytes
  uint64_t stalls;                                  // number of write slowdowns and stops
  uint64_t stall_micros;                            // stall time, summed over all writers
  uint64_t keys_read;
  uint64_t filter_negatives;
  uint64_t filter_positives;
  uint64_t filter_true_positives;
  uint64_t cache_hits;
  uint64_t cache_misses;
  uint64_t cache_bytes_read_in; // bytes loaded into the cache after misses
  uint64_t level_tables[peers_levels];
  uint64_t level_bytes[peers_levels];
} peers_counts;

typedef struct peers_db peers_db;

// peers_bytes is memory that RocksDB owns. data is NULL if there is no such key or value.
typedef struct {
  const char *data;
  size_t size;
} peers_bytes;

// peers_entry is an iterator and its current entry, which is valid until the iterator moves.
typedef struct {
  void *iterator;
  peers_bytes key, value;
} peers_entry;

// peers_version returns the version of the linked library.
const char *peers_version(void);

// peers_default_compression returns the name of the library's default compression.
const char *peers_default_compression(void);

// peers_cache_kind returns the name of the library's default kind of block cache.
const char *peers_cache_kind(void);

// peers_open opens the database in dir. options has the syntax of GetOptionsFromString. If sync is
// not 0, every write is synced.
char *peers_open(const char *dir, const char *options, size_t cache_bytes, int sync, peers_db **out);
void peers_close(peers_db *db);

// peers_write applies n operations atomically. data holds the key and the value of each, and sizes
// holds their lengths. A value length of -1 marks a delete.
char *peers_write(peers_db *db, const char *data, const int64_t *sizes, size_t n);
char *peers_put(peers_db *db, const char *key, size_t key_size, const char *value, size_t value_size);

// peers_get looks up n concatenated keys, with MultiGet if n is more than 1. The values are valid
// until the caller passes *pins to peers_unpin, which it must do even after an error.
char *peers_get(peers_db *db, const char *keys, const int64_t *sizes, size_t n, peers_bytes *values, void **pins);
void peers_unpin(void *pins);

// peers_seek creates an iterator at the first key that is not less than key.
peers_entry peers_seek(peers_db *db, const char *key, size_t size);
peers_entry peers_next(void *iterator);
char *peers_close_iterator(void *iterator);

char *peers_flush(peers_db *db);
char *peers_flush_wal(peers_db *db, int sync);
uint64_t peers_property(peers_db *db, const char *name);
void peers_read_counts(peers_db *db, peers_counts *out);

#ifdef __cplusplus
}
#endif

#endif
