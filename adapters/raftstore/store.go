// Package raftstore implements the LogStore and the StableStore of github.com/hashicorp/raft on a
// Cambium database.
//
//	store, err := raftstore.Open("raft", nil)
//	if err != nil { ... }
//	defer store.Close()
//	node, err := raft.NewRaft(config, fsm, store, store, snapshots, transport)
//
// A Store is safe for concurrent use. Every write is atomic, and is fsynced before it returns.
//
// # Format
//
// The layout is that of github.com/hashicorp/raft-boltdb, with column families in place of buckets.
// "kvctl db import" therefore converts a file of that package into a Store.
//
// The family "logs" maps the index of an entry to the raft.Log, encoded as a MessagePack map. The
// family "conf" holds the pairs of the StableStore. Indexes and other numbers are 8 bytes long and
// big-endian.
package raftstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"

	"github.com/cambiumdb/cambium/engine"
)

// ErrKeyNotFound is returned by Get and GetUint64 for a key that has not been set. Package raft
// recognizes it by its exact text, so the caller must not wrap it.
var ErrKeyNotFound = errors.New("not found")

// Store holds the log, the term and the vote of one Raft node.
//
// It accepts gaps between indexes, and therefore does not implement raft.MonotonicLogStore.
type Store struct {
	db         *engine.DB
	logs, conf *engine.Family
	msgpack    codec.MsgpackHandle
}

var _ interface {
	raft.LogStore
	raft.StableStore
} = (*Store)(nil)

// synced overrides Options.Sync. Raft is only safe if a node never forgets a vote or an entry that
// it has acknowledged.
var synced = &engine.WriteOptions{Sync: engine.SyncPerWrite}

// Open opens or creates the store in dir, as engine.Open does. opts may be nil. The caller must
// Close the store after it has shut down the Raft node.
//
// opts.Sync does not apply to the writes of the Store. opts.MaxValueBytes limits the size of an
// encoded entry, and its default here is engine.LimitValueBytes.
func Open(dir string, opts *engine.Options) (*Store, error) {
	own := *cmp.Or(opts, &engine.Options{})
	own.MaxValueBytes = cmp.Or(own.MaxValueBytes, engine.LimitValueBytes)
	db, err := engine.Open(dir, &own)
	if err != nil {
		return nil, err
	}
	s := &Store{db: db}
	if s.logs, err = openFamily(db, "logs"); err == nil {
		s.conf, err = openFamily(db, "conf")
	}
	if err == nil && s.logs.Comparator() != nil {
		err = fmt.Errorf("open %s: %w: the Raft log needs the default comparator", dir, engine.ErrInvalidArgument)
	}
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return s, nil
}

func openFamily(db *engine.DB, name string) (*engine.Family, error) {
	f, err := db.Family(name)
	if errors.Is(err, engine.ErrNoFamily) {
		return db.CreateFamily(name, nil)
	}
	return f, err
}

// DB returns the underlying database. The caller may keep its own data in any column family other
// than "logs" and "conf", including the default one.
func (s *Store) DB() *engine.DB { return s.db }

// Close closes the database.
func (s *Store) Close() error { return s.db.Close() }

// FirstIndex returns the lowest index in the log, or 0 if the log is empty.
func (s *Store) FirstIndex() (uint64, error) { return s.indexAt((*engine.Iterator).First) }

// LastIndex returns the highest index in the log, or 0 if the log is empty.
func (s *Store) LastIndex() (uint64, error) { return s.indexAt((*engine.Iterator).Last) }

func (s *Store) indexAt(seek func(*engine.Iterator) bool) (uint64, error) {
	it := s.logs.NewIterator(&engine.IterOptions{KeysOnly: true})
	defer it.Close()
	if !seek(it) {
		return 0, it.Err()
	}
	return decodeUint64("an index in the Raft log", it.Key())
}

// GetLog overwrites log with the entry at index. If there is none, it returns raft.ErrLogNotFound.
// A leader compares that error with ==, and then sends a snapshot instead of the entry.
func (s *Store) GetLog(index uint64, log *raft.Log) error {
	value, err := s.logs.Get(encodeUint64(index))
	if errors.Is(err, engine.ErrNotFound) {
		return raft.ErrLogNotFound
	}
	if err != nil {
		return fmt.Errorf("read Raft log entry %d: %w", index, err)
	}
	*log = raft.Log{} // the decoder would reuse the slices, which the caller may still need
	if err := codec.NewDecoderBytes(value, &s.msgpack).Decode(log); err != nil {
		return fmt.Errorf("decode Raft log entry %d: %w: %w", index, engine.ErrCorruption, err)
	}
	return nil
}

// StoreLog is like StoreLogs with one entry.
func (s *Store) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

// StoreLogs writes the entries, and replaces any that have the same index. Together they must not
// exceed engine.MaxBatchBytes.
func (s *Store) StoreLogs(logs []*raft.Log) error {
	batch := s.db.NewBatch().In(s.logs)
	var value []byte
	encoder := codec.NewEncoderBytes(&value, &s.msgpack)
	for _, log := range logs {
		encoder.ResetBytes(&value)
		if err := encoder.Encode(log); err != nil {
			return fmt.Errorf("encode Raft log entry %d: %w", log.Index, err)
		}
		batch.Put(encodeUint64(log.Index), value)
	}
	return s.db.Apply(batch, synced)
}

// DeleteRange deletes the entries from first to last, inclusive. It writes one range tombstone,
// however many entries there are.
func (s *Store) DeleteRange(first, last uint64) error {
	if first > last {
		return nil
	}
	var end []byte // open
	if last < math.MaxUint64 {
		end = encodeUint64(last + 1)
	}
	return s.logs.DeleteRange(encodeUint64(first), end, synced)
}

// Set sets key to value.
func (s *Store) Set(key, value []byte) error { return s.conf.Put(key, value, synced) }

// Get returns the value of key, or ErrKeyNotFound.
func (s *Store) Get(key []byte) ([]byte, error) {
	value, err := s.conf.Get(key)
	if errors.Is(err, engine.ErrNotFound) {
		return nil, ErrKeyNotFound
	}
	return value, err
}

// SetUint64 sets key to a number.
func (s *Store) SetUint64(key []byte, n uint64) error { return s.Set(key, encodeUint64(n)) }

// GetUint64 returns the number that SetUint64 has stored for key, or 0 and ErrKeyNotFound.
func (s *Store) GetUint64(key []byte) (uint64, error) {
	value, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	return decodeUint64(fmt.Sprintf("the value of %q", key), value)
}

func encodeUint64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func decodeUint64(what string, b []byte) (uint64, error) {
	if len(b) != 8 {
		return 0, fmt.Errorf("%s has %d bytes, want a number of 8 bytes", what, len(b))
	}
	return binary.BigEndian.Uint64(b), nil
}
