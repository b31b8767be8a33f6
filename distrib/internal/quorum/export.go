package quorum

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
)

// ExportPage is the result of Export.
type ExportPage struct {
	Keys []ExportedKey // ordered by token and then by key
	// More means that the range continues at the token Next.
	More bool
	Next ring.Token
	// Missed lists the replicas that did not answer.
	Missed []uint64
}

// ExportedKey is a key with the merged record of its replicas.
type ExportedKey struct {
	Key    []byte
	Record core.Record
}

// maxExportTime ends an ExportPage in a range that holds mostly dead keys.
const maxExportTime = time.Second

// Export returns about 1 MiB of the keys with tokens from first to last, which holds the high 64
// bits. now is as in ScanOptions.
//
// Unlike a scan at QUORUM, Export reads every replica that answers, and fails if that is no
// majority. A write that a fallback helped to acknowledge may be on one replica only.
func (c *Coordinator) Export(ctx context.Context, first ring.Token, last uint64, now int64) (page ExportPage, err error) {
	o := ScanOptions{Last: last, Now: now, missed: map[uint64]bool{}}
	full, size, began := errors.New("the page is full"), 0, c.Clock.Now()
	err = c.scan(ctx, o, first, scanEntry{}, func(e scanEntry) error {
		page.Keys = append(page.Keys, ExportedKey{e.key, e.record})
		size += len(e.key) + coordinator.ValueBytes(e.record) + 64*len(e.record)
		return nil
	}, func(end ring.Token) error {
		page.Next = end.Next()
		page.More = page.Next != ring.Token{} && page.Next.Hi <= last
		if size >= maxScanReplyBytes || c.Clock.Now().Sub(began) >= maxExportTime {
			return full
		}
		return nil
	})
	if err != nil && !errors.Is(err, full) {
		return ExportPage{}, err
	}
	page.Missed = slices.Sorted(maps.Keys(o.missed))
	return page, nil
}

// fetchKeysFromAll sends q to all nodes that are neither down nor in missed, and waits for them. It
// adds the nodes without an answer to missed, and fails if fewer than need have answered.
func (c *Coordinator) fetchKeysFromAll(
	ctx context.Context, nodes []uint64, need int, q *core.KeysRequest, missed map[uint64]bool,
) (answers [][]core.KeyDots, err error) {
	ctx, cancel := c.Scheduler.WithTimeout(ctx, c.BackgroundTimeout)
	defer cancel()
	if q.Acceptor == core.AcceptorIgnored { // the only replica must still report its registers
		q.Acceptor = core.AcceptorWanted
	}
	lists, errs := make([][]core.KeyDots, len(nodes)), make([]error, len(nodes))
	var all sched.WaitGroup
	for i, node := range nodes {
		if missed[node] || c.Liveness(node) == core.Down {
			errs[i] = core.ErrUnreachable
			continue
		}
		all.Go(c.Scheduler, func() {
			lists[i], errs[i] = c.Transport.Keys(ctx, node, q)
			c.ObserveReply(node, errs[i])
		})
	}
	all.Wait(c.Scheduler)
	causes := ""
	for i, node := range nodes {
		if errs[i] == nil {
			answers = append(answers, lists[i])
			continue
		}
		missed[node] = true
		causes += fmt.Sprintf("; %s: %v", c.NodeName(node), errs[i])
	}
	if len(answers) < need {
		return nil, fmt.Errorf("%d of %d replicas answered, want %d%s", len(answers), len(nodes), need, causes)
	}
	return answers, nil
}
