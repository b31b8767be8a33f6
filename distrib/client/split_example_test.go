package client_test

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cambiumdb/cambium/distrib/client"
)

// addOnce adds delta to a counter. It retries if the outcome is unknown, and never counts twice.
func addOnce(ctx context.Context, counter *client.SplitCounter, delta int64) error {
	err := counter.Add(ctx, delta)
	for range 3 {
		var e *client.Error
		if !errors.As(err, &e) || e.Outcome != client.Unknown {
			break
		}
		err = counter.Retry(ctx, delta, e)
	}
	return err
}

// Concurrent increments go to different shards, and a read adds them up.
func ExampleSplitCounter() {
	c := connect()
	defer c.Close()
	ctx := context.Background()

	views := c.SplitCounter([]byte("views"))
	var visitors sync.WaitGroup
	for range 8 {
		visitors.Go(func() { check(addOnce(ctx, views, 1)) })
	}
	visitors.Wait()

	shards, err := views.Create(ctx, 32) // the first Add has created 16
	check(err)
	total, err := views.Value(ctx)
	check(err)
	fmt.Println(total, "views in", shards, "shards")
	check(views.Delete(ctx))
	// Output: 8 views in 32 shards
}
