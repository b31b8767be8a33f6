package runbook

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// hottestKeys is the output of kvctl top.
type hottestKeys struct {
	Reads, Writes []struct{ Key string }
	Missing       []struct{ Node string }
}

func (c *cluster) top() (top hottestKeys) {
	c.t.Helper()
	require.NoError(c.t, json.Unmarshal([]byte(c.kvctl("top", "--once", "-o", "json")), &top))
	return top
}

// TestHotKey floods a key with more requests than a session or a node admits, through the client
// that also serves other keys. The key must show in kvctl top, and the other keys must not fail.
func TestHotKey(t *testing.T) {
	testenv.Acceptance(t)
	const flooders, otherKeys = 1500, 50
	c := startCluster(t, options{procedure: "Overload", flags: []string{"--operations-limit", "512"}})
	c.requireDocumented("kvctl top")
	kv := c.client("")
	for _, load := range []string{"get", "put", "linearizable put"} {
		var level client.Level
		if load == "linearizable put" {
			level.Consistency = client.Linearizable
		}
		operate := func(ctx context.Context, key string) (err error) {
			if load == "get" {
				_, err = kv.Get(ctx, []byte(key), client.GetOptions{})
			} else {
				_, err = kv.Put(ctx, []byte(key), []byte("value"), client.PutOptions{Level: level})
			}
			return err
		}
		hot := "hot " + load
		ctx, stop := context.WithCancel(t.Context())
		var flood sync.WaitGroup
		t.Cleanup(flood.Wait)
		for range flooders {
			flood.Go(func() {
				for ctx.Err() == nil {
					_ = operate(ctx, hot) // the hot key's excess is rejected
				}
			})
		}
		c.eventually("kvctl top shows "+hot, func() error {
			top := c.top()
			if load != "get" {
				top.Reads = top.Writes
			}
			if len(top.Reads) == 0 || top.Reads[0].Key != hot {
				return fmt.Errorf("the hottest keys are %v", top.Reads)
			}
			return nil
		})
		c.forEach(otherKeys, func(ctx context.Context, i int) error { return operate(ctx, fmt.Sprint("other ", load, i)) })
		stop()
		flood.Wait()
	}

	c.node("n3").kill()
	c.eventually("the keys have cooled", func() error {
		top := c.top()
		if len(top.Reads)+len(top.Writes) > 0 || len(top.Missing) != 1 || top.Missing[0].Node != "n3" {
			return fmt.Errorf("kvctl top shows %+v", top)
		}
		return nil
	})
}
