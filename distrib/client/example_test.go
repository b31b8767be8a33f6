package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
)

// endpoints returns the addresses of some kvnode servers.
func endpoints() []string { return strings.Fields(os.Getenv("CAMBIUM_TEST_ENDPOINTS")) }

func connect() *client.Client {
	c, err := client.Open(context.Background(), client.Options{Endpoints: endpoints()})
	check(err)
	return c
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// This example writes, overwrites and deletes a key.
func Example() {
	ctx := context.Background()
	c, err := client.Open(ctx, client.Options{Endpoints: endpoints()})
	check(err)
	defer c.Close()

	key := []byte("user:1")
	_, err = c.Put(ctx, key, []byte("Ada"), client.PutOptions{})
	check(err)
	_, err = c.Put(ctx, key, []byte("Ada Lovelace"), client.PutOptions{})
	check(err)

	item, err := c.Get(ctx, key, client.GetOptions{})
	check(err)
	value, err := item.Value()
	check(err)
	fmt.Println(string(value))

	_, err = c.Delete(ctx, key, client.DeleteOptions{})
	check(err)
	item, err = c.Get(ctx, key, client.GetOptions{})
	check(err)
	fmt.Println("found after delete:", item.Found())
	// Output:
	// Ada Lovelace
	// found after delete: false
}

// Two writes that are based on the same read both survive, as siblings. A reader merges them and
// writes the result back.
func ExampleItem_Resolve() {
	c := connect()
	defer c.Close()
	ctx := context.Background()

	key := []byte("cart")
	empty, err := c.Get(ctx, key, client.GetOptions{})
	check(err)
	for _, value := range []string{"milk\n", "bread\n"} {
		_, err := c.Put(ctx, key, []byte(value), client.PutOptions{Context: empty.Context})
		check(err)
	}

	item, err := c.Get(ctx, key, client.GetOptions{})
	check(err)
	_, err = item.Value()
	fmt.Println("conflict:", errors.Is(err, client.ErrSiblings))

	merged, err := item.Resolve(distrib.SetUnion)
	check(err)
	put, err := c.Put(ctx, key, merged, client.PutOptions{Context: item.Context})
	check(err)
	fmt.Printf("merged into %d value: %q\n", put.Siblings, merged)
	// Output:
	// conflict: true
	// merged into 1 value: "bread\nmilk\n"
}

// Only one of several clients can change a key from a given state.
func ExampleClient_CompareAndSwap() {
	c := connect()
	defer c.Close()
	ctx := context.Background()

	key := []byte("job:7")
	_, err := c.PutIfAbsent(ctx, key, []byte("queued"), client.SwapOptions{})
	check(err)

	for _, worker := range []string{"worker-1", "worker-2"} {
		swap, err := c.CompareAndSwap(ctx, key, client.Expected{Value: []byte("queued")}, []byte(worker), client.SwapOptions{})
		check(err)
		current, err := swap.Current.Value()
		check(err)
		fmt.Printf("%s swapped: %t, value: %s\n", worker, swap.Swapped, current)
	}
	// Output:
	// worker-1 swapped: true, value: worker-1
	// worker-2 swapped: false, value: worker-1
}

// If an eventually consistent write ends with the outcome Unknown, its ticket makes a retry safe.
func ExamplePutOptions_ticket() {
	c := connect()
	defer c.Close()
	ctx := context.Background()

	key, value := []byte("order:41"), []byte("shipped")
	put, err := c.Put(ctx, key, value, client.PutOptions{})
	if e, ok := errors.AsType[*client.Error](err); ok && e.Outcome == client.Unknown {
		put, err = c.Put(ctx, key, value, client.PutOptions{Ticket: e.Ticket})
	}
	check(err)
	fmt.Println("versions:", put.Siblings)
	// Output: versions: 1
}

// If a linearizable write ends with the outcome Unknown, OpStatus finds out whether it was applied.
func ExampleClient_OpStatus() {
	c := connect()
	defer c.Close()
	ctx := context.Background()

	key := []byte("order:42")
	status := client.Committed
	_, err := c.Put(ctx, key, []byte("paid"), client.PutOptions{Level: client.Level{Consistency: client.Linearizable}})
	if e := (*client.Error)(nil); errors.As(err, &e) && e.Outcome == client.Unknown {
		status, err = c.OpStatus(ctx, key, e.OpID, e.Since)
	}
	check(err)

	switch status {
	case client.Committed:
		fmt.Println("the write was applied")
	case client.Aborted:
		fmt.Println("the write will never be applied, so it is safe to issue it again")
	default:
		fmt.Println("still unknown: read the key")
	}
	// Output: the write was applied
}

// Scan visits keys in hash order, so this example sorts them.
func ExampleClient_Scan() {
	c := connect()
	defer c.Close()
	ctx := context.Background()

	for _, result := range c.BatchPut(ctx, []client.Write{
		{Key: []byte("tag/a"), Value: []byte("1")},
		{Key: []byte("tag/b"), Value: []byte("2")},
		{Key: []byte("team/c"), Value: []byte("3")},
	}) {
		check(result.Err)
	}

	var keys []string
	check(c.Scan(ctx, client.ScanOptions{Prefix: []byte("tag/"), KeysOnly: true}, func(item *client.Item) error {
		if item.Found() {
			keys = append(keys, string(item.Key))
		}
		return nil
	}))
	slices.Sort(keys)
	fmt.Println(keys)
	// Output: [tag/a tag/b]
}

// A get with a staleness bound may return a cached result, but still sees the client's own writes.
func ExampleGetOptions_maxStaleness() {
	ctx := context.Background()
	c, err := client.Open(ctx, client.Options{Endpoints: endpoints(), CacheBytes: 64 << 20})
	check(err)
	defer c.Close()
	other := connect()
	defer other.Close()

	key := []byte("headline")
	writeAndRead := func(writer *client.Client, headline string) {
		_, err := writer.Put(ctx, key, []byte(headline), client.PutOptions{})
		check(err)
		item, err := c.Get(ctx, key, client.GetOptions{MaxStaleness: time.Hour})
		check(err)
		value, err := item.Value()
		check(err)
		fmt.Printf("wrote %s, read %s\n", headline, value)
	}
	writeAndRead(other, "first")
	writeAndRead(other, "second")
	writeAndRead(c, "third")
	// Output:
	// wrote first, read first
	// wrote second, read first
	// wrote third, read third
}
