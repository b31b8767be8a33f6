package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/binary"

	"github.com/cambiumdb/cambium/distrib/api"
)

// entry is a record with its position in the order of layers. The zero value follows all records.
type entry struct {
	*api.BackupRecord
	token  [md5.Size]byte // the key's position on the ring
	length int            // of the key, or 0 in an ordered namespace
}

// entryOf places a record as api.Namespace describes.
func entryOf(r *api.BackupRecord) entry {
	label, key := parseStoredKey(r.Key)
	if !bytes.HasPrefix(label, []byte(orderedMark)) {
		return entry{r, md5.Sum(r.Key), len(r.Key)}
	}
	partition, _, _ := bytes.Cut(key, []byte("/"))
	return entry{r, md5.Sum(r.Key[:len(r.Key)-len(key)+len(partition)]), 0}
}

func (e entry) valid() bool { return e.BackupRecord != nil }

func (e entry) isRemoval() bool { return len(e.Siblings) == 0 && e.IndexedBytes == 0 }

// shardOffset returns the number of tokens of its shard that precede e, in the upper 64 bits.
func (e entry) shardOffset() uint64 { return binary.BigEndian.Uint64(e.token[:]) % shardTokens }

// keyOrder compares two valid entries of a layer.
type keyOrder func(e, f entry) int

// exportOrder is the order of api.ExportResponse, and of format 3.
func exportOrder(e, f entry) int {
	return cmp.Or(bytes.Compare(e.token[:8], f.token[:8]), cmp.Compare(e.length, f.length), bytes.Compare(e.Key, f.Key))
}

// fullTokenOrder is the order of formats 1 and 2.
func fullTokenOrder(e, f entry) int {
	return cmp.Or(bytes.Compare(e.token[:], f.token[:]), bytes.Compare(e.Key, f.Key))
}

func (compare keyOrder) before(e, f entry) bool {
	return e.valid() && (!f.valid() || compare(e, f) < 0)
}

// layerCursor iterates over one layer, and holds one chunk in memory.
type layerCursor struct {
	at      entry
	records []*api.BackupRecord // the rest of the current chunk
	chunks  []chunk             // the chunks after it

	gaps     []gap
	afterGap bool // a skipped chunk lies between at and the previous entry
}

// gap is a chunk that a layerCursor has skipped. An entry is not valid at an end of the layer.
type gap struct {
	chunk         chunk
	after, before entry
}

func (l *layerCursor) advance(ctx context.Context, store Store, skip map[chunk]bool) (err error) {
	earlierGaps := len(l.gaps)
	for ; len(l.records) == 0 && len(l.chunks) > 0; l.chunks = l.chunks[1:] {
		if c := l.chunks[0]; skip[c] {
			l.gaps = append(l.gaps, gap{chunk: c, after: l.at})
		} else if l.records, err = c.read(ctx, store); err != nil {
			return err
		}
	}
	l.at = entry{}
	l.afterGap = len(l.gaps) > earlierGaps
	if len(l.records) > 0 {
		l.at, l.records = entryOf(l.records[0]), l.records[1:]
	}
	for i := earlierGaps; i < len(l.gaps); i++ {
		l.gaps[i].before = l.at
	}
	return nil
}

// shardReader iterates over the merged layers of a shard.
type shardReader struct {
	store  Store
	order  keyOrder
	skip   map[chunk]bool
	layers []layerCursor // oldest first
	at     entry         // not valid at the end

	withRemovals bool // also stop at the removed keys
}

// readShard returns a reader that is at the first key. The reader leaves out the chunks in skip,
// and all keys of earlier layers that those chunks may have replaced or removed.
func readShard(ctx context.Context, store Store, order keyOrder, layers [][]chunk, skip map[chunk]bool) (*shardReader, error) {
	r := &shardReader{store: store, order: order, skip: skip}
	return r, r.start(ctx, layers)
}

func (r *shardReader) start(ctx context.Context, layers [][]chunk) error {
	r.layers = make([]layerCursor, len(layers))
	for i := range layers {
		r.layers[i].chunks = layers[i]
		if err := r.layers[i].advance(ctx, r.store, r.skip); err != nil {
			return err
		}
	}
	return r.advance(ctx)
}

// advance moves to the next key that no layer has removed.
func (r *shardReader) advance(ctx context.Context) error {
	for {
		r.at = entry{}
		mayBeStale := false
		for _, l := range r.layers {
			if !r.order.before(r.at, l.at) { // a later layer wins a tie
				r.at, mayBeStale = l.at, false
			} else if l.afterGap {
				mayBeStale = true
			}
		}
		if !r.at.valid() {
			return nil
		}
		for i := range r.layers {
			if l := &r.layers[i]; !r.order.before(r.at, l.at) {
				if err := l.advance(ctx, r.store, r.skip); err != nil {
					return err
				}
			}
		}
		if (r.withRemovals || !r.at.isRemoval()) && !mayBeStale {
			return nil
		}
	}
}
