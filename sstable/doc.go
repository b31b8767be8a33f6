// Package sstable writes and reads immutable sorted tables in RocksDB's block-based format.
//
// The package is importable but carries no compatibility promise: its API may change in any
// release. Applications should use package engine.
//
//	w := sstable.NewWriter(vfs.NewSequentialWriter(f, vfs.WriterOptions{}), sstable.WriterOptions{
//		Compression: block.Zstd, BitsPerKey: 10,
//	})
//	err := w.Add(ikey.Make([]byte("k"), 7, ikey.KindSet), []byte("v"))
//	info, err := w.Finish() // syncs the file, but not its directory
//
//	r, err := sstable.Open(f, sstable.ReaderOptions{Cache: c, FileNum: 12})
//	v, ok, err := r.Get([]byte("k"), ikey.MaxSeq)
//	defer v.Release() // v.Bytes points into a pinned block
//
// A Reader is safe for concurrent use, except for Close. Writers and iterators are not.
//
// # Format
//
// The format is defined in RocksDB's table/format.cc and table/block_based. A table is a sequence
// of blocks, which package block describes, followed by a footer. Writer emits them in this order:
//
//	data blocks  encoded internal key -> value
//	filter       bloom filter over the user keys (optional)
//	index        separator -> handle of a data block
//	range_del    internal key (start, seq, 0x0F) -> end key (only if there are range tombstones)
//	properties   name -> value; see Properties
//	metaindex    name -> handle of the filter, properties or range_del block
//	footer       53 bytes
//
// With WriterOptions.PartitionSize, the filter partitions and then the index partitions follow the
// data blocks. The filter and index blocks then map separators to the handles of those partitions.
//
// The footer locates the other blocks. Fixed-width integers are little-endian.
//
//	size  field
//	   1  checksum type
//	  40  handles of the metaindex and the index, padded with zeros
//	   4  format version
//	   8  magic number 0x88e241b785f4cff7
//
// From format version 6 on, the 40 bytes instead hold the bytes 3e 00 7a 00, a checksum of the
// footer, the base of the context checksums and the size of the metaindex (each a fixed32), and
// zeros. The metaindex then directly precedes the footer and also locates the index. Version 7
// differs from 6 only in the property rocksdb.compression, which names a compression manager.
//
// Writer produces format version 5 with CRC-32C checksums, which RocksDB 6.6 and later can read.
// Reader supports:
//
//   - format versions 2 to 7, with every checksum type
//   - the compression types in package block, with or without a dictionary
//   - single-level and partitioned indexes, with or without first keys
//   - the built-in bloom and ribbon filters (it ignores any other filter)
//   - separated keys and values, TimedPut entries and embedded blobs, all read as plain values
//
// # Errors
//
// An intact table with any other feature produces an error that names the feature and matches
// corrupt.ErrUnsupported. Data that violates the format produces a corrupt.Error. An I/O error is
// neither, and wraps the file's error.
package sstable
