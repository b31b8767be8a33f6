package chaos

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

const (
	ledgerValueBytes = 4096
	hotKeys          = 30 // the first keys of the ledger, which are written between any two restarts
)

var (
	strictQuorum = client.Level{Strict: true}
	allReplicas  = client.Level{Consistency: client.All, Strict: true}
)

// ledger describes the bulk of the data. Each key has one writer, which numbers its writes.
type ledger []ledgerEntry

type ledgerEntry struct {
	attempted, acknowledged uint64
	unknown                 []uint64 // writes that may take effect at any time
}

// newLedger returns a ledger with enough keys to put perNode bytes on each of the nodes.
func newLedger(kv *client.Client, nodes, perNode int) (l ledger) {
	for stored := map[string]int{}; len(stored) < nodes || slices.Min(slices.Collect(maps.Values(stored))) < perNode; l = append(l, ledgerEntry{}) {
		owners, _ := kv.Where([]byte(ledgerKey(len(l))))
		for _, name := range owners {
			stored[name] += ledgerValueBytes
		}
	}
	return l
}

// activeKeys returns the number of keys that the workloads rewrite. No read repairs the later keys.
func (l ledger) activeKeys() int { return len(l) / 4 }

func ledgerKey(i int) string { return fmt.Sprint("data", i) }

// ledgerValue returns the number of the write, followed by incompressible bytes.
func ledgerValue(i int, write uint64) []byte {
	value := make([]byte, ledgerValueBytes)
	_, _ = rand.NewChaCha8(sha256.Sum256(fmt.Append(nil, i, write))).Read(value) // never fails
	binary.BigEndian.PutUint64(value, write)
	return value
}

// check returns a violation unless values is a possible result of a strict read of key i.
func (l ledger) check(i int, values [][]byte) error {
	if len(values) == 0 {
		return fmt.Errorf("%w: %s is lost; its writes are %+v", errViolation, ledgerKey(i), l[i])
	}
	possible := append([]uint64{l[i].acknowledged}, l[i].unknown...)
	for _, v := range values {
		if !slices.ContainsFunc(possible, func(write uint64) bool { return bytes.Equal(v, ledgerValue(i, write)) }) {
			return fmt.Errorf("%w: %s has %d bytes that start with %.8x; its writes are %+v", errViolation, ledgerKey(i), len(v), v, l[i])
		}
	}
	return nil
}

// rewrite checks key i and then overwrites it, so that a write never hides a loss.
func (l ledger) rewrite(ctx context.Context, i int, p protocol) error {
	values, err := p.get(ctx, ledgerKey(i))
	if err != nil {
		return err
	}
	if err := l.check(i, values); err != nil {
		return err
	}
	entry := &l[i]
	entry.attempted++
	failed, err := p.put(ctx, ledgerKey(i), ledgerValue(i, entry.attempted))
	if err == nil {
		entry.acknowledged = entry.attempted
	} else if !failed {
		entry.unknown = append(entry.unknown, entry.attempted)
	}
	return err
}

func (e *endurance) fill(ctx context.Context, l ledger) error {
	return e.forEach(ctx, len(l), func(ctx context.Context, i int) error {
		_, err := e.kv.Put(ctx, []byte(ledgerKey(i)), ledgerValue(i, 0), client.PutOptions{Level: allReplicas})
		if outcomeOf(err) == check.Unknown {
			l[i].unknown = []uint64{0}
		}
		return err
	})
}

// verifyLedger checks the value of every key. It first compares the replicas of the keys that were
// written once, because a merged read would hide a copy that is missing.
func (e *endurance) verifyLedger(ctx context.Context, l ledger) error {
	if err := e.waitFor(ctx, e.cluster.converged); err != nil {
		return fmt.Errorf("wait for convergence after the load: %w", err)
	}
	e.Logf("the cluster has converged")
	return e.forEach(ctx, len(l), func(ctx context.Context, i int) error {
		if i >= l.activeKeys() {
			if differ, err := e.cluster.compareReplicas(ctx, ledgerKey(i)); err != nil {
				return err
			} else if differ != "" {
				return fmt.Errorf("%w: the replicas differ: %s", errViolation, differ)
			}
		}
		values, err := grpcProtocol{e.kv, allReplicas}.get(ctx, ledgerKey(i))
		if err != nil {
			return err
		}
		return l.check(i, values)
	})
}

// forEach calls f concurrently for 0 to n-1. It repeats a call after any error but a violation.
func (e *endurance) forEach(ctx context.Context, n int, f func(ctx context.Context, i int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(64)
	for i := range n {
		g.Go(func() (err error) {
			timeout := e.waitFor(ctx, func(context.Context) []string {
				if err = f(ctx, i); err != nil && !errors.Is(err, errViolation) {
					return []string{err.Error()}
				}
				return nil
			})
			return errors.Join(err, timeout)
		})
	}
	return g.Wait()
}

// protocol reads and writes without counting fallbacks, so a read sees every acknowledged write.
type protocol interface {
	get(ctx context.Context, key string) (siblings [][]byte, err error)
	// put sets failed if err promises that the write has had no effect.
	put(ctx context.Context, key string, value []byte) (failed bool, err error)
}

type grpcProtocol struct {
	kv    *client.Client
	level client.Level
}

func (p grpcProtocol) get(ctx context.Context, key string) (siblings [][]byte, err error) {
	item, err := p.kv.Get(ctx, []byte(key), client.GetOptions{Level: p.level})
	if err != nil {
		return nil, err
	}
	for _, v := range item.Live() {
		siblings = append(siblings, v.Data)
	}
	return siblings, nil
}

func (p grpcProtocol) put(ctx context.Context, key string, value []byte) (bool, error) {
	_, err := p.kv.Put(ctx, []byte(key), value, client.PutOptions{Level: p.level})
	return outcomeOf(err) == check.Failed, err
}

type redisProtocol struct{ *redis.Client }

func (p redisProtocol) get(ctx context.Context, key string) ([][]byte, error) {
	value, err := p.Get(ctx, key).Bytes()
	if err == redis.Nil {
		return nil, nil
	}
	return [][]byte{value}, err
}

func (p redisProtocol) put(ctx context.Context, key string, value []byte) (bool, error) {
	err := p.Set(ctx, key, value, 0).Err()
	return wasNotApplied(err), err
}

type httpProtocol struct {
	client *http.Client
	addr   string
}

func (p httpProtocol) get(ctx context.Context, key string) (siblings [][]byte, err error) {
	status, body, err := p.request(ctx, http.MethodGet, "/v1/kv/"+key+"?strict=true", nil)
	switch {
	case status == http.StatusNotFound:
		return nil, nil
	case err != nil || status == http.StatusOK:
		return [][]byte{body}, err
	}
	var item struct {
		Siblings []struct {
			Value []byte `json:"value_base64"`
		}
	}
	err = json.Unmarshal(body, &item)
	for _, s := range item.Siblings {
		siblings = append(siblings, s.Value)
	}
	return siblings, err
}

func (p httpProtocol) put(ctx context.Context, key string, value []byte) (bool, error) {
	status, _, err := p.request(ctx, http.MethodPut, "/v1/kv/"+key+"?strict=true", value)
	return status >= http.StatusBadRequest && status != http.StatusFailedDependency, err
}

// request also returns an error for a status of 400 or above.
func (p httpProtocol) request(ctx context.Context, method, path string, body []byte) (status int, reply []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, method, "https://"+p.addr+path, bytes.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	response, err := p.client.Do(request)
	if err != nil {
		return 0, nil, err
	}
	defer response.Body.Close()
	reply, err = io.ReadAll(response.Body)
	if response.StatusCode >= http.StatusBadRequest {
		err = fmt.Errorf("%s %s: %s: %s", method, path, response.Status, reply)
	}
	return response.StatusCode, reply, err
}

func TestLedgerCheck(t *testing.T) {
	l := ledger{{attempted: 4, acknowledged: 2, unknown: []uint64{3}}}
	require.NoError(t, l.check(0, [][]byte{ledgerValue(0, 2), ledgerValue(0, 3)}))
	for name, values := range map[string][][]byte{
		"lost":               nil,
		"stale":              {ledgerValue(0, 1)},
		"stale sibling":      {ledgerValue(0, 2), ledgerValue(0, 1)},
		"failed but visible": {ledgerValue(0, 4)},
		"of another key":     {ledgerValue(1, 2)},
		"truncated":          {ledgerValue(0, 2)[:100]},
	} {
		require.ErrorIs(t, l.check(0, values), errViolation, name)
	}
}
