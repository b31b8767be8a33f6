// Package backup copies the keys of a running cluster to a Store, and restores them into a new
// cluster of any size or into a new namespace. It implements kvctl backup.
//
//	store := backup.Dir("/mnt/backups")
//	created, err := backup.Create(ctx, oldCluster, store, backup.Options{})
//	restored, err := backup.Restore(ctx, newCluster, store, created.ID, backup.Options{})
//
// All functions are safe for concurrent use, also by several processes on one Store. A Restore
// fails if Prune deletes its backup.
//
// # Consistency
//
// A backup is not a snapshot. It has each key as of some time between its start and its end. It
// contains every write that a majority acknowledged before it started, or a later write:
//
//  1. Create asks every member to deliver its hints. A fallback's acknowledgement then counts for
//     the replica for which it was given.
//  2. Create reads each range from all replicas that answer, and fails unless they are a majority.
//  3. Each node that is unavailable in either step can hide one acknowledgement of a write, as a
//     replica or as a fallback. While these nodes are fewer than a write quorum, step 2 finds every
//     write. Otherwise it may miss writes that needed a fallback, and the backup says so.
//
// Linearizable writes use no fallbacks. Step 2 finds them as a QUORUM read does.
//
// # Format
//
//	manifests/ID.json      a complete backup; written last
//	manifests/ID.partial   a backup that is in progress or was interrupted
//	running/ID             marks a backup that is in progress or was killed; see prune.go
//	chunks/ID_SHA256       an api.BackupChunk that backup ID wrote, compressed with zstd
//	indexes/ID_SHA256      likewise, with only the keys, fingerprints and sizes of a chunk
//	damaged/ID_SHA256      marks a chunk that Verify, Prune or Restore has found damaged
//
// The token ring is divided into equal shards. For each shard, a manifest lists layers of chunks,
// oldest first. A layer has the order of api.ExportResponse, and its records replace those of
// earlier layers. A backup starts with the layers of the previous one and adds a layer with the
// keys that differ. Chunks alone could not do that: keys are ordered by hash, so a few writes
// change every chunk.
//
// A key is stored with the prefix of its namespace; see api.Namespace. A key whose namespace and
// generation the manifest does not list belongs to a dropped namespace or to an unfinished restore.
// Restore skips it.
//
// Formats 1 and 2 order a layer by the whole token and then by key, so no new backup builds on
// them. In format 1, the name of a chunk is only its hash.
//
// # Incremental backups
//
// Create sends the fingerprints from the indexes of its base to the cluster, page by page. The
// cluster confirms those that are current, and returns its other live records. Any remaining key of
// the base was deleted or has expired, even if its tombstone is gone. The cluster keeps no
// state for this, so any of its manifests in any store can serve as the base, also after a rebuild
// or a topology change. That is also how Create resumes: it builds on the partial manifest.
//
// Create exports a shard fully if a chunk of the base is missing, has the wrong size, is marked as
// damaged or lacks an intact index. It reads chunks only to merge layers, which keeps a shard
// within maxLayers and maxSpaceFactor. A restore needs no index, so release 0.2.0 can restore these
// backups.
//
// # Encryption
//
// With Options.Keyring, chunks, indexes and markers are age files (https://age-encryption.org/v1).
// The hash in a name is that of the ciphertext, so it cannot confirm a guess of the content. A
// manifest is encrypted too, and has an HMAC whose key derives from the secret key. The manifest
// lists the hashes, so its HMAC authenticates the whole backup.
//
// A backup builds only on one with the same key. The first backup with a new key is therefore full,
// and no later one needs the old key.
package backup

import (
	"errors"
	"time"
)

var (
	// ErrDamaged means that an object of a backup is missing or does not match its checksum.
	ErrDamaged = errors.New("the backup is damaged")
	// ErrNoBackup means that the store has no complete backup that matches the request, or that the
	// request is ambiguous.
	ErrNoBackup = errors.New("no usable backup")
	// ErrEncryptionKey means that Options.Keyring lacks the key of a backup, or that it has keys
	// although the backup is not encrypted.
	ErrEncryptionKey = errors.New("wrong or missing encryption key")
	// ErrSelection means that Options.Selection does not fit the backup.
	ErrSelection = errors.New("invalid selection")
)

// Options configures Create, Verify, Restore and Prune. The zero value is valid.
type Options struct {
	// Keyring encrypts and decrypts the backups.
	Keyring Keyring
	// Full makes Create store all keys, without reusing an earlier backup.
	Full bool
	// AcceptLoss makes Restore leave out the keys that damaged chunks may have had, instead of
	// failing. It never restores an older value in their place.
	AcceptLoss bool
	// Selection makes Restore copy a part of the backup, or copy into a new namespace.
	Selection Selection
	// Timeout is the wait for a node's first response. A request that keeps failing is retried on
	// other nodes for three times as long. The default is 5 seconds.
	Timeout time.Duration
	// Progress and Warn, if not nil, are called while the work proceeds. They must be safe for
	// concurrent use.
	Progress func(Progress)
	Warn     func(message string)
}

// Progress describes how much of a phase is done. It leaves out the shards that an interrupted
// restore has imported, so that the caller can derive the rate and the time left.
type Progress struct {
	Phase    string  // "backup", "verify", "salvage" or "restore"
	Keys     int64   // keys so far; always 0 in Verify and Prune
	Bytes    int64   // their size before compression
	Fraction float64 // from 0 to 1
}

// concurrency is the number of shards or chunks that are processed at the same time.
const concurrency = 4

func (o Options) withDefaults() Options {
	if o.Timeout <= 0 {
		o.Timeout = 5 * time.Second
	}
	if o.Progress == nil {
		o.Progress = func(Progress) {}
	}
	if o.Warn == nil {
		o.Warn = func(string) {}
	}
	return o
}
