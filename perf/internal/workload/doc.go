// Package workload defines a benchmark's configuration and generates its keys, values and
// operations.
//
//	found, err := workload.Find("readrandom")
//	action := found[0].Stream(cfg, 0).At(i)
//	key := workload.AppendKey(nil, cfg.KeySize, action.Key, action.Absent)
//
// Operation i of a workload is a pure function of the workload, the configuration, the round and i.
// That includes its key and every byte of its value. The number of threads only determines which
// goroutine executes it, so all engines run the same operations.
//
// Key number i is the zero-padded decimal number 2i, and the odd numbers serve as absent keys. The
// YCSB workloads use hashed keys instead (see AppendHashedKey), with the distributions of YCSB's
// own implementation. Values are self-verifying (see Values).
//
// Workload, Stream and Values are safe for concurrent use.
package workload
