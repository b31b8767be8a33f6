package backup

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
)

// layerWriter adds a layer to a shard.
type layerWriter struct {
	store      Store
	backup     string // ID of the backup
	secret     *secretKey
	chunkBytes int
	// stored is called with each chunk once it is in the store and in the result of layers.
	stored func(chunk) error

	base         [][]chunk
	chunks       []chunk
	pending      []*api.BackupRecord
	pendingBytes int
}

// layers returns the base and the stored part of the new layer.
func (w *layerWriter) layers() [][]chunk {
	if len(w.chunks) == 0 {
		return w.base
	}
	return append(slices.Clip(w.base), w.chunks)
}

// write takes the next record, in the order of layers.
func (w *layerWriter) write(ctx context.Context, r *api.BackupRecord) error {
	w.pending = append(w.pending, r)
	w.pendingBytes += proto.Size(r)
	if w.pendingBytes < w.chunkBytes {
		return nil
	}
	return w.flush(ctx)
}

func (w *layerWriter) flush(ctx context.Context) error {
	if len(w.pending) == 0 {
		return nil
	}
	c, err := writeChunk(ctx, w.store, w.backup, w.secret, w.pending)
	if err != nil {
		return err
	}
	w.pending, w.pendingBytes = nil, 0
	w.chunks = append(w.chunks, c)
	return w.stored(c)
}

// merge writes the layer that has the same effect on the base as the given layers.
func (w *layerWriter) merge(ctx context.Context, layers [][]chunk) error {
	r := &shardReader{store: w.store, order: exportOrder, withRemovals: len(w.base) > 0}
	err := r.start(ctx, layers)
	for ; err == nil && r.at.valid(); err = r.advance(ctx) {
		if err := w.write(ctx, r.at.BackupRecord); err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	return w.flush(ctx)
}
