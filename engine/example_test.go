package engine_test

import (
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/engine"
)

func Example() {
	dir, err := os.MkdirTemp("", "cambium-example-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	db, err := engine.Open(dir, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	// With the default options, the write is durable when Put returns.
	if err := db.Put([]byte("user:1"), []byte("Ada"), nil); err != nil {
		log.Fatal(err)
	}
	value, err := db.Get([]byte("user:1"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("user:1 is %s\n", value)

	if _, err := db.Get([]byte("user:2")); errors.Is(err, engine.ErrNotFound) {
		fmt.Println("user:2 does not exist")
	}
	// Output:
	// user:1 is Ada
	// user:2 does not exist
}

func ExampleBatch() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	// Readers and crash recovery see all of these operations or none.
	b := db.NewBatch()
	b.Put([]byte("order:7"), []byte("shipped"))
	b.Put([]byte("shipped:7"), nil)
	b.Delete([]byte("pending:7"))
	if err := db.Apply(b, nil); err != nil {
		log.Fatal(err)
	}

	for key, value := range db.All(nil) {
		fmt.Printf("%s=%q\n", key, value)
	}
	// Output:
	// order:7="shipped"
	// shipped:7=""
}

func ExampleIterator() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	for _, key := range []string{"a", "b", "c", "d"} {
		if err := db.Put([]byte(key), []byte("value of "+key), nil); err != nil {
			log.Fatal(err)
		}
	}

	// Read the range [b, d) backward.
	it := db.NewIterator(&engine.IterOptions{Lower: []byte("b"), Upper: []byte("d")})
	defer it.Close()
	for ok := it.Last(); ok; ok = it.Prev() {
		fmt.Printf("%s: %s\n", it.Key(), it.Value())
	}
	if err := it.Err(); err != nil {
		log.Fatal(err)
	}
	// Output:
	// c: value of c
	// b: value of b
}

func ExampleDB_All() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	for _, key := range []string{"group:1", "user:1", "user:2"} {
		if err := db.Put([]byte(key), nil, nil); err != nil {
			log.Fatal(err)
		}
	}

	opts := engine.Prefix([]byte("user:"))
	opts.Err = &err // without this, a read error would panic
	for key := range db.All(opts) {
		fmt.Printf("%s\n", key)
	}
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// user:1
	// user:2
}

func ExampleSnapshot() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	key := []byte("color")
	if err := db.Put(key, []byte("red"), nil); err != nil {
		log.Fatal(err)
	}
	snap := db.NewSnapshot()
	defer snap.Close()
	if err := db.Put(key, []byte("green"), nil); err != nil {
		log.Fatal(err)
	}

	before, err := snap.Get(key)
	if err != nil {
		log.Fatal(err)
	}
	now, err := db.Get(key)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("snapshot: %s, database: %s\n", before, now)
	// Output: snapshot: red, database: green
}

func ExampleWriteOptions_ttl() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	if err := db.Put([]byte("session"), []byte("ada"), &engine.WriteOptions{TTL: time.Hour}); err != nil {
		log.Fatal(err)
	}
	if err := db.Put([]byte("nonce"), []byte("42"), &engine.WriteOptions{TTL: time.Millisecond}); err != nil {
		log.Fatal(err)
	}
	time.Sleep(10 * time.Millisecond)

	// An expired value is absent immediately. Its space is reclaimed later, in the background.
	for key, value := range db.All(nil) {
		fmt.Printf("%s=%s\n", key, value)
	}
	_, err = db.Get([]byte("nonce"))
	fmt.Println("nonce:", err)
	// Output:
	// session=ada
	// nonce: not found
}

func ExampleDB_CompareAndSwap() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	key := []byte("counter")
	increment := func() error {
		for {
			n := 0
			old, err := db.Get(key)
			if err == nil {
				n, err = strconv.Atoi(string(old))
			}
			if err != nil && !errors.Is(err, engine.ErrNotFound) {
				return err
			}
			// If the key was not found, old is nil, which means that it must still be absent.
			swapped, err := db.CompareAndSwap(key, old, []byte(strconv.Itoa(n+1)), nil)
			if swapped || err != nil {
				return err
			}
		}
	}

	var wg sync.WaitGroup
	for range 10 {
		wg.Go(func() {
			if err := increment(); err != nil {
				log.Fatal(err)
			}
		})
	}
	wg.Wait()

	value, err := db.Get(key)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", value)
	// Output: 10
}

func ExampleDB_Checkpoint() {
	dir, err := os.MkdirTemp("", "cambium-example-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	db, err := engine.Open(filepath.Join(dir, "db"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	if err := db.Put([]byte("before"), nil, nil); err != nil {
		log.Fatal(err)
	}
	if err := db.Checkpoint(filepath.Join(dir, "backup")); err != nil {
		log.Fatal(err)
	}
	if err := db.Put([]byte("after"), nil, nil); err != nil {
		log.Fatal(err)
	}

	// The checkpoint is a complete database.
	backup, err := engine.OpenReadOnly(filepath.Join(dir, "backup"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer backup.Close()
	for key := range backup.All(nil) {
		fmt.Printf("%s\n", key)
	}
	// Output: before
}

func ExampleDB_Ingest() {
	opts := &engine.Options{FS: engine.NewMemFS()}
	db, err := engine.Open("db", opts)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	// Build a table outside the database directory, with keys in ascending order.
	w, err := engine.NewTableWriter("items.sst", opts)
	if err != nil {
		log.Fatal(err)
	}
	defer w.Abort() // no effect after Close
	for i := range 3 {
		if err := w.Put(fmt.Appendf(nil, "item:%03d", i), []byte("in stock")); err != nil {
			log.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		log.Fatal(err)
	}

	if err := db.Ingest("items.sst"); err != nil {
		log.Fatal(err)
	}
	for key, value := range db.All(nil) {
		fmt.Printf("%s: %s\n", key, value)
	}
	// Output:
	// item:000: in stock
	// item:001: in stock
	// item:002: in stock
}

func ExampleNewMemFS() {
	// The files live as long as the FS does, so a test can close and reopen the database.
	opts := &engine.Options{FS: engine.NewMemFS()}

	db, err := engine.Open("db", opts)
	if err != nil {
		log.Fatal(err)
	}
	if err := db.Put([]byte("greeting"), []byte("hello"), nil); err != nil {
		log.Fatal(err)
	}
	if err := db.Close(); err != nil {
		log.Fatal(err)
	}

	db, err = engine.Open("db", opts)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	value, err := db.Get([]byte("greeting"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", value)
	// Output: hello
}

// tableLoggingFS wraps an FS and prints a line whenever a table file is created.
type tableLoggingFS struct{ engine.FS }

func (fs tableLoggingFS) Create(name string, mode engine.IOMode) (engine.File, error) {
	if filepath.Ext(name) == ".sst" {
		fmt.Println("creating a table, direct I/O:", mode == engine.DirectIO)
	}
	return fs.FS.Create(name, mode)
}

func ExampleFS() {
	db, err := engine.Open("db", &engine.Options{FS: tableLoggingFS{engine.NewMemFS()}})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	if err := db.Put([]byte("key"), []byte("value"), nil); err != nil {
		log.Fatal(err)
	}
	if err := db.Flush(); err != nil {
		log.Fatal(err)
	}
	// Output: creating a table, direct I/O: true
}
