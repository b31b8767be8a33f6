package client_test

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
)

// acquire waits for the lock and returns its fencing token. The lock expires after ttl.
func acquire(ctx context.Context, c *client.Client, key []byte, owner string, ttl time.Duration) (
	token uint64, release func() error, err error) {
	for {
		swap, err := c.PutIfAbsent(ctx, key, []byte(owner), client.SwapOptions{TTL: ttl})
		if err != nil {
			return 0, nil, err // if the swap was applied after all, the lock expires by itself
		}
		if swap.Swapped {
			return swap.Version, func() error {
				// The condition keeps a late release from deleting the next owner's lock.
				mine := client.Expected{WrittenBy: swap.OpID}
				_, err := c.DeleteIf(ctx, key, mine, client.SwapOptions{})
				return err
			}, nil
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// storage stands for the resource that the lock protects.
type storage struct {
	mu      sync.Mutex
	highest uint64 // the highest token so far
	data    string
}

// write rejects an owner whose successor has already written.
func (s *storage) write(token uint64, data string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if token < s.highest {
		return false
	}
	s.highest, s.data = token, data
	return true
}

// connectToLocks returns a client of a new namespace in which all operations are linearizable, so
// that no plain put can race with a lock. An operator would create it once, with the command
// "kvctl namespace create locks --promote always".
func connectToLocks(ctx context.Context) *client.Client {
	admin := connect()
	defer admin.Close()
	cluster, _, err := admin.Cluster(ctx)
	check(err)
	_, err = cluster.CreateNamespace(ctx, &api.Namespace{Name: "locks", Promote: "always"})
	check(err)
	c, err := client.Open(ctx, client.Options{Endpoints: endpoints(), Namespace: "locks"})
	check(err)
	return c
}

// Ada stalls while she holds a lock, until it has expired and Bob has taken it. Her fencing token
// is lower than his, so the storage rejects her late write.
func Example_lock() {
	ctx := context.Background()
	c := connectToLocks(ctx)
	defer c.Close()
	key, s := []byte("report"), &storage{}

	ada, releaseAda, err := acquire(ctx, c, key, "Ada", 50*time.Millisecond)
	check(err)
	bob, releaseBob, err := acquire(ctx, c, key, "Bob", time.Hour)
	check(err)
	fmt.Println("Bob writes:", s.write(bob, "new"))
	fmt.Println("Ada writes:", s.write(ada, "old"))

	check(releaseAda())
	item, err := c.Get(ctx, key, client.GetOptions{})
	check(err)
	owner, err := item.Value()
	check(err)
	fmt.Printf("owner after Ada's release: %s\n", owner)

	check(releaseBob())
	eve, _, err := acquire(ctx, c, key, "Eve", time.Hour)
	check(err)
	fmt.Println("the token grows across a release:", eve > bob)
	// Output:
	// Bob writes: true
	// Ada writes: false
	// owner after Ada's release: Bob
	// the token grows across a release: true
}
