package backup

import (
	"context"
	"encoding/binary"

	"github.com/cambiumdb/cambium/distrib/api"
)

const (
	// maxLayers bounds the memory that reading a shard takes.
	maxLayers = 8
	// maxSpaceFactor bounds the size of a shard's layers, relative to its records.
	maxSpaceFactor = 2
)

// shardCopier brings one shard of a backup up to date.
type shardCopier struct {
	store       Store
	backup      string // ID of the backup
	secret      *secretKey
	chunkBytes  int
	first, last uint64 // in the upper 64 bits of tokens

	// export returns a page. done describes the earlier pages.
	export func(q *api.ExportRequest, done tally) (*api.ExportResponse, error)
	// stored is called after each new chunk, with the layers on which a later backup could build.
	stored func(c chunk, layers [][]chunk) error
}

// copy returns the current content of the shard, built on base. The error matches ErrDamaged if
// base is unusable.
func (c *shardCopier) copy(ctx context.Context, base [][]chunk) (s shard, err error) {
	if len(base) >= maxLayers {
		if base, err = c.merge(ctx, base, firstToMerge(base)); err != nil {
			return shard{}, err
		}
	}
	s, err = c.addLayer(ctx, base)
	if err == nil && layerBytes(s.Layers) > maxSpaceFactor*s.Bytes {
		s.Layers, err = c.merge(ctx, s.Layers, 0)
	}
	return s, err
}

func (c *shardCopier) newWriter(base [][]chunk) *layerWriter {
	return &layerWriter{store: c.store, backup: c.backup, secret: c.secret, chunkBytes: c.chunkBytes, base: base}
}

// addLayer exports the shard, and adds its differences to base.
func (c *shardCopier) addLayer(ctx context.Context, base [][]chunk) (shard, error) {
	w := c.newWriter(base)
	w.stored = func(written chunk) error { return c.stored(written, w.layers()) }
	d, err := newDiffer(ctx, w)
	if err != nil {
		return shard{}, err
	}
	page := &api.ExportResponse{Next: make([]byte, 16)}
	binary.BigEndian.PutUint64(page.Next, c.first)
	for len(page.Next) > 0 {
		q := &api.ExportRequest{From: page.Next, After: page.After, Last: c.last}
		if err := d.setKnown(ctx, q); err != nil {
			return shard{}, err
		}
		if page, err = c.export(q, tally{d.result.Keys, d.result.Bytes}); err != nil {
			return shard{}, err
		}
		if err := d.addPage(ctx, page); err != nil {
			return shard{}, err
		}
	}
	return d.finish(ctx)
}

// merge replaces layers[first:] with one layer. It needs nothing from the cluster.
func (c *shardCopier) merge(ctx context.Context, layers [][]chunk, first int) ([][]chunk, error) {
	w := c.newWriter(layers[:first])
	w.stored = func(written chunk) error { return c.stored(written, layers) }
	err := w.merge(ctx, layers[first:])
	return w.layers(), err
}

// firstToMerge selects the two newest layers, and each earlier one that is at most twice as large
// as the selection so far. Large layers are therefore rewritten rarely.
func firstToMerge(layers [][]chunk) int {
	first := len(layers) - 2
	for first > 0 && layerBytes(layers[first-1:first]) <= 2*layerBytes(layers[first:]) {
		first--
	}
	return first
}

func layerBytes(layers [][]chunk) (n int64) {
	for _, layer := range layers {
		for _, c := range layer {
			n += c.Bytes
		}
	}
	return n
}
