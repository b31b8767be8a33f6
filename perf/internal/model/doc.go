// Package model predicts the write and space amplification of compaction policies.
//
// It simulates a load and an overwrite of uniformly distributed keys, and tracks only the expected
// number of entries in each part of the LSM tree. It covers leveled, tiered and lazy-leveled
// compaction, and RocksDB's universal compaction. "kvbench writeamp" prints the predictions next to
// the measured values.
//
//	run, err := bench.Run(ctx, dir, steps)
//	model.Annotate(&run)
//
// The package has no mutable global state.
package model
