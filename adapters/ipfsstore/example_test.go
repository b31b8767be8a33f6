package ipfsstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/ipfs/go-datastore"
	"github.com/ipfs/go-datastore/query"

	"github.com/cambiumdb/cambium/adapters/ipfsstore"
	"github.com/cambiumdb/cambium/engine"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func Example() {
	ctx := context.Background()
	store, err := ipfsstore.Open("data", &engine.Options{FS: engine.NewMemFS()}) // nil uses the disk
	check(err)
	defer store.Close()

	check(store.Put(ctx, datastore.NewKey("/users/1"), []byte("Ada")))
	check(store.Put(ctx, datastore.NewKey("/users/2"), []byte("Grace")))
	check(store.Put(ctx, datastore.NewKey("/version"), []byte("1")))

	for entry, err := range datastore.QueryIter(ctx, store, query.Query{Prefix: "/users"}) {
		check(err)
		fmt.Printf("%s %s\n", entry.Key, entry.Value)
	}
	// Output:
	// /users/1 Ada
	// /users/2 Grace
}

func ExampleDatastore_NewTransaction() {
	ctx := context.Background()
	store, err := ipfsstore.Open("data", &engine.Options{FS: engine.NewMemFS()})
	check(err)
	defer store.Close()

	owner := datastore.NewKey("/owner")
	txn, err := store.NewTransaction(ctx, false)
	check(err)
	defer txn.Discard(ctx)
	taken, err := txn.Has(ctx, owner)
	check(err)
	if !taken {
		check(txn.Put(ctx, owner, []byte("Ada")))
	}

	check(store.Put(ctx, owner, []byte("Grace"))) // another writer is faster
	fmt.Println("conflict:", errors.Is(txn.Commit(ctx), engine.ErrConflict))
	// Output: conflict: true
}
