//go:build cgo && !norocksdb

// Counters that RocksDB's C API does not expose: bytes written by cause and level, and individual
// statistics tickers.
#ifndef CAMBIUM_PEERS_ROCKSDB_COUNTERS_H
#define CAMBIUM_PEERS_ROCKSDB_COUNTERS_H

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
} peers_counts;

// peers_counters_attach returns new counters to which every database opened with options (a
// rocksdb_options_t) reports. Timers and histograms stay off, so the overhead is negligible.
void *peers_counters_attach(void *options);

// peers_counters_read copies the counters to out. It is thread-safe.
void peers_counters_read(void *counters, peers_counts *out);

// peers_counters_free frees the counters. Call it after closing the databases.
void peers_counters_free(void *counters);

#ifdef __cplusplus
}
#endif

#endif
