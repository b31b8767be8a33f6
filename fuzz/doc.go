// Package fuzz contains the fuzz targets for the engine's on-disk formats: tables and their blocks,
// indexes, filters and properties, WAL records, batches, manifest edits, blob files, entities, zstd
// frames and the CAMBIUM-* files.
//
//	go test ./fuzz # runs only the seed inputs
//	go test -run '^$' -fuzz '^FuzzTable$' -fuzzminimizetime 10x ./fuzz
//
// Without -fuzzminimizetime, the fuzzer spends up to a minute minimizing each input that reaches
// new code. For inputs of several kilobytes, that takes nearly all of its time.
//
// Most targets have two parts:
//
//  1. The target passes the input to the decoder. If checksums would reject it immediately, the
//     target also passes a copy with corrected or disabled checksums. The decoder must not panic,
//     must return only its documented error types, and must allocate no more than a bound that
//     depends on the input size (see requireAllocLimit).
//  2. The target derives valid data from the input, encodes it, and checks that it decodes to the
//     same data.
//
// The seed inputs come from Cambium's writers and from the RocksDB databases in testdata/rocksdb.
package fuzz
