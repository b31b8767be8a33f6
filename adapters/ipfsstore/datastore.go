// Package ipfsstore implements the interfaces of github.com/ipfs/go-datastore on a Cambium
// database, with batches, TTLs and transactions.
//
//	store, err := ipfsstore.Open("data", nil)
//	if err != nil { ... }
//	defer store.Close()
//	err = store.Put(ctx, datastore.NewKey("/users/1"), []byte("Ada"))
//
// Keys and values are stored unchanged in the default column family.
//
// A Datastore and its transactions are safe for concurrent use. A batch is not. Only queries, Check
// and CollectGarbage stop when their context is done.
package ipfsstore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	ds "github.com/ipfs/go-datastore"
	"github.com/ipfs/go-datastore/query"

	"github.com/cambiumdb/cambium/engine"
)

// Datastore is an open datastore. A missing key is reported as datastore.ErrNotFound. All other
// errors are those of package engine.
type Datastore struct {
	db *engine.DB
}

var _ interface {
	ds.Batching
	ds.TTLDatastore
	ds.TxnDatastore
	ds.PersistentDatastore
	ds.GCDatastore
	ds.CheckedDatastore
} = (*Datastore)(nil)

// Open opens or creates the datastore in dir, as engine.Open does. opts may be nil. Neither opts
// nor an existing database may have a comparator. The caller must Close the datastore.
//
// By default every write is fsynced before it returns. A program that calls Sync where it needs
// durability can choose a faster policy with opts.Sync.
func Open(dir string, opts *engine.Options) (*Datastore, error) {
	wrongOrder := fmt.Errorf("open %s: %w: a datastore needs the default comparator", dir, engine.ErrInvalidArgument)
	if opts != nil && opts.Comparator != nil {
		return nil, wrongOrder
	}
	db, err := engine.Open(dir, opts)
	if err != nil {
		return nil, err
	}
	if f, _ := db.Family(engine.DefaultFamily); f.Comparator() != nil {
		return nil, errors.Join(wrongOrder, db.Close())
	}
	return &Datastore{db}, nil
}

// DB returns the underlying database, for example for backups and metrics.
func (d *Datastore) DB() *engine.DB { return d.db }

// Close makes all writes durable and closes the database.
func (d *Datastore) Close() error { return d.db.Close() }

// Get returns a copy of the value of key.
func (d *Datastore) Get(_ context.Context, key ds.Key) ([]byte, error) { return get(d.db, key) }

// Has reports whether key has a value.
func (d *Datastore) Has(_ context.Context, key ds.Key) (bool, error) { return d.db.Has(key.Bytes()) }

// GetSize returns the length of the value of key, or -1 and an error.
func (d *Datastore) GetSize(_ context.Context, key ds.Key) (int, error) { return getSize(d.db, key) }

// Query returns the entries that q selects, as they were at the time of the call. The caller must
// close the results. They are streamed if q has no order or is ordered by key. Any other order
// holds all matching entries in memory. Filters and orders see the values even with q.KeysOnly.
func (d *Datastore) Query(ctx context.Context, q query.Query) (query.Results, error) {
	return runQuery(ctx, d.db, new(sync.Mutex), q)
}

// Put sets key to value, and removes any TTL.
func (d *Datastore) Put(_ context.Context, key ds.Key, value []byte) error {
	return d.db.Put(key.Bytes(), value, nil)
}

// Delete removes key, which does not have to exist.
func (d *Datastore) Delete(_ context.Context, key ds.Key) error { return d.db.Delete(key.Bytes(), nil) }

// Sync makes all earlier writes durable, whatever the prefix.
func (d *Datastore) Sync(context.Context, ds.Key) error { return d.db.Sync() }

// PutWithTTL sets key to a value that expires after ttl. If ttl is not positive, it deletes key.
func (d *Datastore) PutWithTTL(ctx context.Context, key ds.Key, value []byte, ttl time.Duration) error {
	if ttl <= 0 {
		return d.Delete(ctx, key)
	}
	return d.db.Put(key.Bytes(), value, &engine.WriteOptions{TTL: ttl})
}

// SetTTL makes the existing value of key expire after ttl. If ttl is not positive, it deletes key.
// It rewrites the value in a transaction, so it never undoes a concurrent write.
func (d *Datastore) SetTTL(_ context.Context, key ds.Key, ttl time.Duration) error {
	return d.db.Update(func(tx *engine.Tx) error {
		value, err := get(tx, key)
		if err != nil {
			return err
		}
		if ttl <= 0 {
			return tx.Delete(key.Bytes())
		}
		return tx.PutTTL(key.Bytes(), value, ttl)
	})
}

// GetExpiration returns the time at which the value of key expires, or the zero time if it does
// not.
func (d *Datastore) GetExpiration(_ context.Context, key ds.Key) (time.Time, error) {
	at, err := d.db.Expiry(key.Bytes())
	return at, translate(err)
}

// DiskUsage returns the size of the database's files in bytes.
func (d *Datastore) DiskUsage(context.Context) (uint64, error) {
	return uint64(d.db.Metrics().Space.Disk), nil
}

// CollectGarbage compacts the whole database, which reclaims the space of deleted and expired
// values. Background compactions also do that over time.
func (d *Datastore) CollectGarbage(ctx context.Context) error {
	return d.db.CompactContext(ctx, nil, nil)
}

// Check reads all files of the database and returns an error if any is damaged.
func (d *Datastore) Check(ctx context.Context) error { return d.db.Verify(ctx) }

// Batch returns an empty batch, whose Commit is atomic. The batch keeps its writes in memory, up to
// engine.MaxBatchBytes. If it has rejected a write, Commit fails and writes nothing.
func (d *Datastore) Batch(context.Context) (ds.Batch, error) {
	return &batch{d.db, d.db.NewBatch()}, nil
}

type batch struct {
	db     *engine.DB
	writes *engine.Batch
}

func (b *batch) Put(_ context.Context, key ds.Key, value []byte) error {
	b.writes.Put(key.Bytes(), value)
	return b.writes.Err()
}

func (b *batch) Delete(_ context.Context, key ds.Key) error {
	b.writes.Delete(key.Bytes())
	return b.writes.Err()
}

func (b *batch) Commit(context.Context) error {
	if err := b.db.Apply(b.writes, nil); err != nil {
		return err
	}
	b.writes.Reset()
	return nil
}

// reader is a database, a snapshot or a transaction.
type reader interface {
	Get(key []byte) ([]byte, error)
	Has(key []byte) (bool, error)
	ValueSize(key []byte) (int, error)
	NewIterator(*engine.IterOptions) *engine.Iterator
}

func get(r reader, key ds.Key) ([]byte, error) {
	value, err := r.Get(key.Bytes())
	return value, translate(err)
}

func getSize(r reader, key ds.Key) (int, error) {
	size, err := r.ValueSize(key.Bytes())
	if err != nil {
		return -1, translate(err)
	}
	return size, nil
}

// translate returns datastore.ErrNotFound for a missing key. It does not wrap that error, because
// many callers compare it with ==.
func translate(err error) error {
	if errors.Is(err, engine.ErrNotFound) {
		return ds.ErrNotFound
	}
	return err
}
