// Package power cuts the power of simulated drives under real file systems, and checks that the
// engine and a cluster keep every acknowledged write. It has only tests, which need root on Linux:
//
//	make test-deploy STEPS=power SEED=7
//
// A drive is a loop device on a FUSE file, with a volatile write cache. A barrier is the command
// that makes a drive persist its cache. Each round has these steps:
//
//  1. Mount the file systems, which replay their journals.
//  2. Check all keys of all rounds in the stores' files, before any recovery or repair has run.
//  3. Start the system and write to it.
//  4. Cut the power of all drives during a barrier in a chosen phase, such as a compaction. Each
//     drive keeps a random subset of the sectors in its cache.
//  5. Stop the system and unmount. The drives seem to work until then, but persist nothing.
//
// The seed chooses the writes, the barriers and the sectors. It does not control scheduling, so a
// failed test keeps its logs and the images of its drives.
package power
