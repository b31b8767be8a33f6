package resp

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
)

const (
	// A cursor is the upper 53 bits of the next token, so that it is exact as a JavaScript number.
	cursorShift = 64 - 53

	maxScanCount = 4096
	// A call of SCAN ends with the first response after maxScanTime or maxScanBytes, even if the
	// replicas have only skipped deleted keys and those of other namespaces.
	maxScanTime, maxScanBytes = 100 * time.Millisecond, 128 << 10
)

// errPageFull stops the scan of a SCAN command.
var errPageFull = errors.New("the page is full")

// scanPages runs q, and calls visit for each response. A scan cannot be linearizable. At QUORUM it
// still sees every acknowledged linearizable write.
func (c *conn) scanPages(ctx context.Context, q *api.ScanRequest, visit func(*api.ScanResponse) error) error {
	if c.level != linearizable {
		q.Level = c.level
	}
	var visitErr error
	err := c.server.opts.Service.Scan(q, service.ScanStream(certs.WithPeer(ctx, c.caller), func(page *api.ScanResponse) error {
		if visitErr = visit(page); visitErr != nil {
			return service.ErrStopScan
		}
		return nil
	}))
	if err != nil && visitErr == nil {
		return errorOf(failureOf(err), false)
	}
	return visitErr
}

// scan is like scanPages, but it calls visit for each key in the order of their tokens.
func (c *conn) scan(ctx context.Context, q *api.ScanRequest, visit func(*api.ScanEntry) error) error {
	return c.scanPages(ctx, q, func(page *api.ScanResponse) error {
		for _, e := range page.Entries {
			if err := visit(e); err != nil {
				return err
			}
		}
		return nil
	})
}

// scanRequest returns a request for all keys of the connection's namespace, without their values.
func (c *conn) scanRequest() *api.ScanRequest {
	return &api.ScanRequest{Namespace: c.namespace(), KeysOnly: true}
}

// scanPage implements SCAN. As in Redis, COUNT is the number of keys examined and not of those that
// match.
func (c *conn) scanPage(args [][]byte) (command.Reply, error) {
	cursor, err := strconv.ParseUint(string(args[0]), 10, 64-cursorShift)
	if err != nil {
		return command.Null, errors.New("invalid cursor")
	}
	o, err := command.ParseScanOptions(args[1:], true)
	if err != nil {
		return command.Null, err
	}
	entries, next, err := c.entriesFrom(cursor, int(min(o.Count, maxScanCount)))
	keys := command.Array()
	for _, e := range entries {
		if (o.Type == nil || *o.Type == distrib.Type(e.Type).String()) && command.MatchGlob(o.Pattern, e.Key) {
			keys.Items = append(keys.Items, command.Bulk(e.Key))
		}
	}
	return command.Array(command.Text(strconv.FormatUint(next, 10)), keys), err
}

// entriesFrom returns up to count keys and the next cursor, which is 0 at the end. It never splits
// the keys that have the same cursor, so a full scan returns no key twice.
func (c *conn) entriesFrom(cursor uint64, count int) (entries []*api.ScanEntry, next uint64, err error) {
	// A missing namespace is the service's error to report.
	if ns, _ := c.server.opts.Namespaces().Find(c.namespace()); ns.IsOrdered() {
		return nil, 0, errors.New("SCAN and RANDOMKEY do not work in an ordered namespace; list one partition with KEYS PARTITION/*")
	}
	memory, began := claim{memory: c.arguments.memory}, time.Now()
	// A further round is needed only if all keys so far have the first cursor.
	for limit := count + 1; ; limit *= 2 {
		q := c.scanRequest()
		q.First, q.Limit, entries = cursor<<cursorShift, uint32(limit), nil
		err := c.scanPages(c.server.closing, q, func(page *api.ScanResponse) error {
			for _, e := range page.Entries {
				if err := memory.addKey(e.Key); err != nil {
					return err
				}
			}
			entries, next = append(entries, page.Entries...), page.Position>>cursorShift
			if next > cursor && (len(entries) == limit || memory.bytes >= maxScanBytes || time.Since(began) >= maxScanTime) {
				return errPageFull
			}
			return nil
		})
		if err == errPageFull {
			return slices.DeleteFunc(entries, func(e *api.ScanEntry) bool { return e.Token>>cursorShift == next }), next, nil
		}
		if err != nil || len(entries) < limit {
			return entries, 0, err
		}
	}
}

func (c *conn) keys(args [][]byte) (command.Reply, error) {
	pattern := args[0]
	if err := command.CheckPattern(pattern); err != nil {
		return command.Null, err
	}
	keys := command.Array()
	memory := claim{memory: c.arguments.memory}
	q := c.scanRequest()
	q.Prefix = command.LiteralPrefix(pattern)
	err := c.scan(c.server.closing, q, func(e *api.ScanEntry) error {
		if !command.MatchGlob(pattern, e.Key) {
			return nil
		}
		keys.Items = append(keys.Items, command.Bulk(e.Key))
		return memory.addKey(e.Key)
	})
	return keys, err
}

func (c *conn) randomKey([][]byte) (command.Reply, error) {
	// The second pass starts at the beginning of the ring.
	for cursor, passes := rand.Uint64()>>cursorShift, 0; passes < 2; {
		entries, next, err := c.entriesFrom(cursor, command.DefaultScanCount)
		switch {
		case err != nil:
			return command.Null, err
		case len(entries) > 0:
			return command.Bulk(entries[rand.N(len(entries))].Key), nil
		case next == 0:
			passes++
		}
		cursor = next
	}
	return command.Null, nil
}

func (c *conn) countKeys([][]byte) (command.Reply, error) {
	count := int64(0)
	err := c.scan(c.server.closing, c.scanRequest(), func(*api.ScanEntry) error {
		count++
		return nil
	})
	return command.Int(count), err
}
