package quorum

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Overview of an export
//
// The caller names the records that it already has by their fingerprints. For each page:
//
//  1. All owners list the versions of their keys, without values. The coordinator merges them. One
//     owner goes first, and the others send their lists only if those have a different hash.
//  2. It selects the live keys whose fingerprint the caller lacks, and the keys that have an
//     unlearned linearizable write.
//  3. It loads their values from one owner, and from another only if that one has a version
//     that is still missing. The page ends where such a reply has ended.
//  4. It reads the registers with unlearned writes, as any scan does.
//
// The nodes keep no record of changes or of backups. The result depends only on the current
// versions, and not on when or how they reached a replica.

// ExportOptions selects the keys of an Export.
type ExportOptions struct {
	Last uint64 // the high 64 bits of the last token
	Now  int64  // as in ScanOptions
	// Known lists the fingerprints of the records that the caller has.
	Known []uint64
	// Through, if not empty, ends the page at this key or earlier. It must follow the cursor.
	Through []byte
}

// ExportEntry is a key with the merged record of its replicas. The record is nil if the caller
// knows its fingerprint.
type ExportEntry struct {
	Key         []byte
	Record      core.Record
	Fingerprint uint64
}

// ExportPage is the result of Export.
type ExportPage struct {
	Entries []ExportEntry
	Bytes   int // of their keys and values
	// More means that the range continues at Next.
	More bool
	Next Cursor
	// Missed lists the replicas that did not answer.
	Missed []uint64
}

const (
	// maxExportTime ends an ExportPage in a range that holds mostly dead keys.
	maxExportTime = time.Second
	// A page lists up to exportPageKeys more keys than the caller knows, up to maxExportPageKeys.
	exportPageKeys, maxExportPageKeys = 1024, 16 << 10
	// siblingOverhead is the approximate size of an exported sibling without its value.
	siblingOverhead = 64
)

// exporter is the state of one call of Export.
type exporter struct {
	*Coordinator
	scanOptions ScanOptions
	through     []byte
	known       map[uint64]bool // by fingerprint
	missed      map[uint64]bool // by node
}

// Export returns about 1 MiB of the keys from a cursor on, in the order of Scan. It omits the
// slots of transactions.
//
// Unlike a scan at QUORUM, Export reads every replica that answers, and fails if that is no
// majority. A write that a fallback helped to acknowledge may be on one replica only.
func (c *Coordinator) Export(ctx context.Context, from Cursor, o ExportOptions) (page ExportPage, err error) {
	x := &exporter{Coordinator: c, through: o.Through, known: make(map[uint64]bool, len(o.Known)), missed: map[uint64]bool{}}
	x.scanOptions = ScanOptions{Last: o.Last, Now: o.Now, PageKeys: min(exportPageKeys+len(o.Known), maxExportPageKeys), OmitValues: true, export: x}
	for _, f := range o.Known {
		x.known[f] = true
	}
	full := errors.New("the page is full")
	began := c.Clock.Now()
	siblings := 0
	err = c.scan(ctx, x.scanOptions, from, func(key []byte, r core.Record) error {
		if !x.scanOptions.selects(r) || core.IsSlot(key) {
			return nil
		}
		e := ExportEntry{Key: key, Fingerprint: fingerprint(key, r)}
		if !x.known[e.Fingerprint] {
			e.Record = r
		}
		page.Entries = append(page.Entries, e)
		page.Bytes += len(key) + coordinator.ValueBytes(e.Record)
		siblings += len(e.Record)
		return nil
	}, func(next Cursor, more bool) error {
		page.Next, page.More = next, more
		isThrough := len(o.Through) > 0 && bytes.Equal(next.After, o.Through)
		if isThrough || page.Bytes+siblings*siblingOverhead >= maxScanReplyBytes || c.Clock.Now().Sub(began) >= maxExportTime {
			return full
		}
		return nil
	})
	if err != nil && !errors.Is(err, full) {
		return ExportPage{}, err
	}
	page.Missed = slices.Sorted(maps.Keys(x.missed))
	return page, nil
}

// fingerprint identifies the versions of a key. Backups store it. It includes the timestamps and
// expiry times, so that it stays unique even if a dot is issued again after a loss of data.
func fingerprint(key []byte, r core.Record) uint64 {
	if mutants.Enabled(mutants.BackUpByTimestamp) {
		r = core.Record{slices.MaxFunc(r, func(a, b distrib.Sibling) int { return cmp.Compare(a.Value.Time, b.Value.Time) })}
	}
	var scratch [64]byte
	b := binary.BigEndian.AppendUint64(scratch[:0], core.RecordHash(key, r))
	for i := range r {
		b = binary.BigEndian.AppendUint64(b, uint64(r[i].Value.Time))
		b = binary.BigEndian.AppendUint64(b, uint64(r[i].Value.Expires))
	}
	return xxh3.Hash(b)
}

// fetch performs steps 1 to 3, and returns the pages that the scan must merge.
func (x *exporter) fetch(ctx context.Context, owners []uint64, q *core.KeysRequest) ([]core.Page, error) {
	ctx = core.WithTransfer(ctx)
	q.Acceptor = max(q.Acceptor, core.AcceptorWanted) // the only replica must still report its registers
	var limit core.Page
	if token := ring.TokenOf(x.through).Hi; len(x.through) > 0 && q.First <= token && token <= q.Last {
		q.Last = token
		limit.End = x.through
	}
	nodes, pages, err := x.askAll(ctx, owners, q)
	if err != nil {
		return nil, err
	}
	page, err := x.loadValues(ctx, nodes, append(pages, limit), q)
	return []core.Page{page}, err
}

// askAll sends q to all owners that are neither down nor missed, and returns those that answer,
// with their pages. It adds the others to x.missed, and fails unless a majority has answered.
func (x *exporter) askAll(ctx context.Context, owners []uint64, q *core.KeysRequest) (nodes []uint64, pages []core.Page, err error) {
	replies := make([]core.Page, len(owners))
	errs := make([]error, len(owners))
	ask := func(i int, q *core.KeysRequest) {
		node := owners[i]
		if x.missed[node] || x.Liveness(node) == core.Down {
			errs[i] = core.ErrUnreachable
			return
		}
		replies[i], errs[i] = x.Transport.Keys(ctx, node, q)
		x.ObserveReply(node, errs[i])
	}
	first := max(0, slices.Index(owners, x.Self))
	ask(first, q)
	rest := *q
	if errs[first] == nil {
		rest.KnownHash = replies[first].VersionsHash()
	}
	var all sched.WaitGroup
	for i := range owners {
		if i != first {
			all.Go(x.Scheduler, func() { ask(i, &rest) })
		}
	}
	all.Wait(x.Scheduler)
	causes := ""
	for i, node := range owners {
		if replies[i].Known {
			replies[i] = replies[first]
		}
		if errs[i] == nil {
			nodes = append(nodes, node)
			pages = append(pages, replies[i])
			continue
		}
		x.missed[node] = true
		causes += fmt.Sprintf("; %s: %v", x.NodeName(node), errs[i])
	}
	if need := len(owners)/2 + 1; len(nodes) < need {
		return nil, nil, fmt.Errorf("%d of %d replicas answered, want %d%s", len(nodes), len(owners), need, causes)
	}
	return nodes, pages, nil
}
