package engine_test

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"strconv"

	"github.com/cambiumdb/cambium/engine"
)

func ExampleFamily() {
	db, err := engine.Open("db", &engine.Options{
		FS:       engine.NewMemFS(),
		Families: map[string]engine.FamilyOptions{"by-email": {Compression: engine.Zstd}},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	byEmail, err := db.Family("by-email") // Open has created it
	if err != nil {
		log.Fatal(err)
	}

	// Write a record and its index entry atomically.
	b := db.NewBatch()
	b.Put([]byte("user:1"), []byte("Ada"))
	b.In(byEmail).Put([]byte("ada@example.com"), []byte("user:1"))
	if err := db.Apply(b, nil); err != nil {
		log.Fatal(err)
	}

	// Read both from one state of the database.
	snap := db.NewSnapshot()
	defer snap.Close()
	id, err := snap.In(byEmail).Get([]byte("ada@example.com"))
	if err != nil {
		log.Fatal(err)
	}
	name, err := snap.Get(id)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s is %s\n", id, name)
	fmt.Println(db.Families())
	// Output:
	// user:1 is Ada
	// [default by-email]
}

func ExampleDB_Merge() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS(), MergeOperator: engine.Uint64Add()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	for _, n := range []uint64{40, 2} {
		if err := db.Merge([]byte("visits"), binary.LittleEndian.AppendUint64(nil, n), nil); err != nil {
			log.Fatal(err)
		}
	}
	value, err := db.Get([]byte("visits"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(binary.LittleEndian.Uint64(value))
	// Output: 42
}

func ExampleMergeOperator() {
	longest := &engine.MergeOperator{
		Name:        "example.Longest",
		Associative: true,
		Merge: func(key, value []byte, operands [][]byte) ([]byte, error) {
			for _, operand := range operands {
				if len(operand) > len(value) {
					value = operand
				}
			}
			return value, nil
		},
	}
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS(), MergeOperator: longest})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	for _, name := range []string{"Ada", "Edsger", "Grace"} {
		if err := db.Merge([]byte("name"), []byte(name), nil); err != nil {
			log.Fatal(err)
		}
	}
	value, err := db.Get([]byte("name"))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", value)
	// Output: Edsger
}

func ExampleComparator() {
	shortestFirst := &engine.Comparator{
		Name:         "example.ShortestFirst",
		Compare:      func(a, b []byte) int { return cmp.Compare(len(a), len(b)) },
		DistinctKeys: true, // keys of the same length are different, and sorted bytewise
	}
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS(), Comparator: shortestFirst})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	for _, key := range []string{"100", "9", "25", "10"} {
		if err := db.Put([]byte(key), nil, nil); err != nil {
			log.Fatal(err)
		}
	}
	for key := range db.All(&engine.IterOptions{Upper: []byte("100")}) {
		fmt.Printf("%s\n", key)
	}
	// Output:
	// 9
	// 10
	// 25
}

func ExamplePrefixExtractor() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS(), PrefixExtractor: engine.FixedPrefix(4)})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	for _, key := range []string{"0001:name", "0002:city", "0002:name"} {
		if err := db.Put([]byte(key), nil, nil); err != nil {
			log.Fatal(err)
		}
	}
	// This scan skips the tables whose filters lack the prefix 0002.
	for key := range db.All(engine.Prefix([]byte("0002"))) {
		fmt.Printf("%s\n", key)
	}
	// Output:
	// 0002:city
	// 0002:name
}

func ExampleDB_Update() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if err := db.Put([]byte("ada"), []byte("100"), nil); err != nil {
		log.Fatal(err)
	}

	add := func(tx *engine.Tx, account string, amount int) error {
		balance := 0
		value, err := tx.Get([]byte(account))
		if err == nil {
			balance, err = strconv.Atoi(string(value))
		}
		if err != nil && !errors.Is(err, engine.ErrNotFound) {
			return err
		}
		if balance+amount < 0 {
			return fmt.Errorf("%s has only %d", account, balance)
		}
		return tx.Put([]byte(account), []byte(strconv.Itoa(balance+amount)))
	}
	for range 2 {
		err := db.Update(func(tx *engine.Tx) error {
			if err := add(tx, "grace", 70); err != nil {
				return err
			}
			return add(tx, "ada", -70) // an error discards both writes
		})
		fmt.Println("transfer:", err)
	}
	for account, balance := range db.All(nil) {
		fmt.Printf("%s: %s\n", account, balance)
	}
	// Output:
	// transfer: <nil>
	// transfer: ada has only 30
	// ada: 30
	// grace: 70
}

func ExampleDB_Begin() {
	db, err := engine.Open("db", &engine.Options{FS: engine.NewMemFS()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	// Each transaction books the room if it sees no booking.
	first, second := db.Begin(), db.Begin()
	defer first.Rollback() // no effect after Commit
	defer second.Rollback()
	book := func(tx *engine.Tx, guest string) error {
		it := tx.NewIterator(engine.Prefix([]byte("room1:")))
		taken := it.First()
		if err := it.Close(); taken || err != nil {
			return cmp.Or(err, errors.New("the room is taken"))
		}
		return tx.Put([]byte("room1:"+guest), nil)
	}
	if err := errors.Join(book(first, "ada"), book(second, "grace")); err != nil {
		log.Fatal(err)
	}

	fmt.Println("first:", first.Commit())
	var conflict *engine.ConflictError
	if err := second.Commit(); errors.As(err, &conflict) {
		fmt.Printf("second: conflict on %s\n", conflict.Key)
	}
	// Output:
	// first: <nil>
	// second: conflict on room1:ada
}
