package ipfsstore

import (
	"context"
	"fmt"
	"sync"

	ds "github.com/ipfs/go-datastore"
	"github.com/ipfs/go-datastore/query"

	"github.com/cambiumdb/cambium/engine"
)

// NewTransaction starts a serializable transaction, which the caller must end with Commit or
// Discard. It reads the state at the time of the call, together with its own writes.
//
// Commit returns an error that matches engine.ErrConflict if another write has changed a key that
// the transaction has read, or a range that it has queried. The caller may then run the transaction
// again. A read-only transaction never conflicts, and its writes return engine.ErrReadOnly.
func (d *Datastore) NewTransaction(_ context.Context, readOnly bool) (ds.Txn, error) {
	if readOnly {
		snap := d.db.NewSnapshot() // unlike a Tx, it does not keep a list of its reads
		return &txn{reads: snap, writes: noWrites{snap}}, nil
	}
	tx := d.db.Begin()
	return &txn{reads: tx, writes: tx}, nil
}

type txn struct {
	// mu serializes all use of an engine.Tx, including that of its iterators. Even a caller with
	// one goroutine needs it, because query.Results.Next moves an iterator in the background.
	mu     sync.Mutex
	reads  reader
	writes writer
}

// writer is the part of engine.Tx that a snapshot lacks.
type writer interface {
	Put(key, value []byte) error
	Delete(key []byte) error
	Commit() error
	Rollback()
}

func (t *txn) Get(_ context.Context, key ds.Key) ([]byte, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return get(t.reads, key)
}

func (t *txn) Has(_ context.Context, key ds.Key) (bool, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.reads.Has(key.Bytes())
}

func (t *txn) GetSize(_ context.Context, key ds.Key) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return getSize(t.reads, key)
}

func (t *txn) Query(ctx context.Context, q query.Query) (query.Results, error) {
	return runQuery(ctx, t.reads, &t.mu, q)
}

func (t *txn) Put(_ context.Context, key ds.Key, value []byte) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.writes.Put(key.Bytes(), value)
}

func (t *txn) Delete(_ context.Context, key ds.Key) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.writes.Delete(key.Bytes())
}

func (t *txn) Commit(context.Context) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.writes.Commit()
}

func (t *txn) Discard(context.Context) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.writes.Rollback()
}

// noWrites is the writer of a read-only transaction.
type noWrites struct{ snap *engine.Snapshot }

var errReadOnlyTxn = fmt.Errorf("write in a read-only transaction: %w", engine.ErrReadOnly)

func (noWrites) Put(_, _ []byte) error { return errReadOnlyTxn }
func (noWrites) Delete([]byte) error   { return errReadOnlyTxn }
func (w noWrites) Commit() error       { return w.snap.Close() }
func (w noWrites) Rollback()           { _ = w.snap.Close() } // never fails
