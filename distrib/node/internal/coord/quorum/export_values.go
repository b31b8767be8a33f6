package quorum

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// changedKey is a key whose values an export needs.
type changedKey struct {
	listed core.Record // the merged versions, without values
	loaded core.Record // with values; it may have later versions
}

// needs reports whether v is a listed version that k.loaded neither contains nor supersedes.
func (k *changedKey) needs(v distrib.Sibling) bool {
	return !vclock.Covers(k.loaded, v.Dot) && slices.ContainsFunc(k.listed, func(w distrib.Sibling) bool { return w.Dot == v.Dot })
}

// changedPage is a page of merged versions whose values are being loaded.
type changedPage struct {
	core.Page
	changed      map[string]*changedKey
	hasUnchanged bool // the caller of Export knows a live key of the page
}

// loadValues performs steps 2 and 3 of an export. listings[i] is the reply of nodes[i] to q. In the
// result, only dead and known records lack their values.
func (x *exporter) loadValues(ctx context.Context, nodes []uint64, listings []core.Page, q *core.KeysRequest) (core.Page, error) {
	p := x.findChanges(listings, q)
	causes := ""
	first := int((q.First + xxh3.Hash(q.After)) % uint64(len(nodes))) // spreads the pages over the owners
	for turn := range nodes {
		i := (first + turn) % len(nodes)
		node := nodes[i]
		request := p.requestFor(listings[i], q)
		if request == nil {
			continue
		}
		reply, err := x.Transport.Keys(ctx, node, request)
		x.ObserveReply(node, err)
		if err != nil {
			causes += fmt.Sprintf("; %s: %v", x.NodeName(node), err)
			continue
		}
		p.add(reply, q)
	}
	for i, e := range p.Entries {
		k := p.changed[string(e.Key)]
		if k == nil {
			continue
		}
		if slices.ContainsFunc(k.listed, k.needs) {
			return core.Page{}, fmt.Errorf("no replica has returned a listed value of key %.80q%s", e.Key, causes)
		}
		p.Entries[i].Record = k.loaded
	}
	return p.Page, nil
}

// findChanges aligns and merges the replies to q, and selects the keys whose values are needed.
func (x *exporter) findChanges(listings []core.Page, q *core.KeysRequest) *changedPage {
	p := &changedPage{Page: core.Page{End: q.Align(listings)}, changed: map[string]*changedKey{}}
	merged := mergePages(slices.Clone(listings), q.Compare)
	p.Entries = make([]core.PageEntry, len(merged))
	for i, e := range merged {
		p.Entries[i] = core.PageEntry{Key: e.key, Record: e.record, Acceptor: core.AcceptorStatus(e.latest)}
		isLive := len(e.record) > 0 && x.scanOptions.selects(e.record)
		if e.latest.missingFrom(e.record) || (isLive && !x.known[fingerprint(e.key, e.record)]) {
			p.changed[string(e.key)] = &changedKey{listed: e.record}
		} else if isLive {
			p.hasUnchanged = true
		}
	}
	return p
}

// requestFor returns the request for the missing values that a node has listed in its reply to q,
// or nil if there are none.
func (p *changedPage) requestFor(listing core.Page, q *core.KeysRequest) *core.KeysRequest {
	var keys [][]byte
	for _, e := range listing.Entries {
		if k := p.changed[string(e.Key)]; k != nil && slices.ContainsFunc(e.Record, k.needs) {
			keys = append(keys, e.Key)
		}
	}
	if len(keys) == 0 {
		return nil
	}
	request := *q
	request.Content = core.ListRecords
	request.Acceptor = core.AcceptorIgnored
	// A scan is faster than lookups, but it returns every value.
	if p.hasUnchanged || len(keys) < len(p.changed) {
		request.Keys = keys
	} else if p.End != nil {
		request.Limit = len(listing.Entries)
		request.Last = ring.TokenOf(p.End).Hi // limits the readahead
	}
	return &request
}

// add takes the values of a reply. If the reply ends before p does, p ends there too.
func (p *changedPage) add(reply core.Page, q *core.KeysRequest) {
	for _, e := range reply.Entries {
		if k := p.changed[string(e.Key)]; k != nil {
			k.loaded = vclock.Merge(k.loaded, e.Record)
		}
	}
	pages := []core.Page{p.Page, reply}
	p.End = q.Align(pages)
	for _, e := range p.Entries[len(pages[0].Entries):] {
		delete(p.changed, string(e.Key))
	}
	p.Entries = pages[0].Entries
}
