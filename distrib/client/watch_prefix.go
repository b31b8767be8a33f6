package client

import (
	"bytes"
	"context"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// watchFetchKeys is the number of changed keys that a watch gets at a time. It bounds the memory
// that the watch uses before it notices that the prefix has become too large.
const watchFetchKeys = 32

// watchedPrefix is the client's copy of a watched prefix. A read updates it in two steps:
//
//  1. A scan without values sends the tags of the copy. The node confirms the items that are still
//     current, and names the other live keys. Deleted and expired keys do not appear.
//  2. The client gets the named keys. If the node has confirmed nothing, one ordinary scan replaces
//     the gets.
//
// The nodes keep no state for this, so a read costs the same after a failover.
type watchedPrefix struct {
	client *Client
	prefix []byte
	level  Level
	items  []*Item // in ascending order; the watch's caller receives only clones
}

// read returns the current items and their tag. After an error, the copy is unchanged.
func (p *watchedPrefix) read(ctx context.Context) (items []*Item, tag uint64, err error) {
	next := prefixItems{prefix: p.prefix}
	if err := p.fetch(ctx, &next); err != nil {
		return nil, 0, err
	}
	p.items = next.items
	slices.SortFunc(p.items, func(a, b *Item) int { return bytes.Compare(a.Key, b.Key) })
	for _, item := range p.items {
		tag += item.watchTag()
		items = append(items, item.cloneAsScanned())
	}
	return items, tag, nil
}

func (p *watchedPrefix) fetch(ctx context.Context, next *prefixItems) error {
	all := ScanOptions{Prefix: p.prefix, Level: p.level, Limit: distrib.MaxWatchKeys + 1}
	if len(p.items) == 0 || p.getsMayNeedMoreNodes() {
		return p.client.scan(ctx, all, p.items, next.add)
	}
	listing := all
	listing.KeysOnly = true
	var changed [][]byte
	err := p.client.scan(ctx, listing, p.items, func(item *Item) error {
		if !item.keyOnly {
			return next.add(item)
		}
		changed = append(changed, item.Key)
		return nil
	})
	if err != nil || len(changed) == 0 {
		return err
	}
	// A listing that has reached its limit may be incomplete.
	if err := next.checkSize(len(changed)); err != nil {
		return err
	}
	if len(next.items) == 0 {
		return p.client.Scan(ctx, all, next.add)
	}
	return p.getKeys(ctx, changed, next)
}

// getsMayNeedMoreNodes reports whether the namespace promotes gets to a majority, although the
// watch's level may ask for fewer nodes. One scan with values and tags then replaces both steps.
func (p *watchedPrefix) getsMayNeedMoreNodes() bool {
	return p.client.IsLinearizable(p.level) && (p.level.Consistency == One || p.level.Nodes > 0)
}

func (p *watchedPrefix) getKeys(ctx context.Context, keys [][]byte, next *prefixItems) error {
	for some := range slices.Chunk(keys, watchFetchKeys) {
		for _, r := range p.client.BatchGet(ctx, some, GetOptions{Level: p.level}) {
			if r.Err != nil {
				return r.Err
			}
			if len(r.Item.Siblings) == 0 { // deleted since the listing
				continue
			}
			if err := next.add(r.Item); err != nil {
				return err
			}
		}
	}
	return nil
}

// prefixItems collects the items of a watched prefix, up to the limits of a watch.
type prefixItems struct {
	prefix []byte
	items  []*Item
	bytes  int
}

func (p *prefixItems) add(item *Item) error {
	p.items = append(p.items, item)
	p.bytes += core.PageEntry{Key: item.Key, Record: item.Siblings}.Bytes()
	return p.checkSize(0)
}

func (p *prefixItems) checkSize(moreKeys int) error {
	if err := core.CheckWatchSize(p.prefix, len(p.items)+moreKeys, p.bytes); err != nil {
		return &Error{Op: "watch", Key: p.prefix, Outcome: Failed, Reason: api.ReasonTooLarge, Message: err.Error()}
	}
	return nil
}

// cloneAsScanned returns a deep copy of the fields that a scan sets.
func (i *Item) cloneAsScanned() *Item {
	siblings := slices.Clone(i.Siblings)
	for j := range siblings {
		siblings[j].Value.Data = bytes.Clone(siblings[j].Value.Data)
	}
	return &Item{Key: bytes.Clone(i.Key), Siblings: siblings, Context: bytes.Clone(i.Context), resolver: i.resolver}
}
