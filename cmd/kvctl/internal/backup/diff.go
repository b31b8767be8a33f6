package backup

import (
	"bytes"
	"context"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/api"
)

// A request names between minKnownKeys and maxKnownKeys records of the base, but ends once their
// keys have maxKnownBytes.
const minKnownKeys, maxKnownKeys, maxKnownBytes = 256, 8192, 1 << 20

// differ writes the differences between the pages of an export and the base of a layerWriter. It
// reads only the indexes of the base.
type differ struct {
	out    *layerWriter
	ahead  []entry      // the next keys of the base
	index  *shardReader // the keys after those
	window int          // the number of keys for the next request

	result    shard // counts the exported keys
	unchanged int64
}

func newDiffer(ctx context.Context, out *layerWriter) (*differ, error) {
	indexes := make([][]chunk, len(out.base))
	for i, layer := range out.base {
		for _, c := range layer {
			indexes[i] = append(indexes[i], c.index())
		}
	}
	index, err := readShard(ctx, out.store, exportOrder, indexes, nil)
	return &differ{out: out, index: index, window: maxKnownKeys}, err
}

// peek returns the key of the base that is i places ahead. It is not valid beyond the end.
func (d *differ) peek(ctx context.Context, i int) (entry, error) {
	for len(d.ahead) <= i {
		if !d.index.at.valid() {
			return entry{}, nil
		}
		d.ahead = append(d.ahead, d.index.at)
		if err := d.index.advance(ctx); err != nil {
			return entry{}, err
		}
	}
	return d.ahead[i], nil
}

// setKnown describes the next keys of the base in q.
func (d *differ) setKnown(ctx context.Context, q *api.ExportRequest) error {
	for size := 0; len(q.Known) < d.window && size < maxKnownBytes; {
		e, err := d.peek(ctx, len(q.Known))
		if !e.valid() {
			q.Through = nil
			return err
		}
		q.Known = append(q.Known, e.Fingerprint)
		q.Through = e.Key
		size += len(e.Key)
	}
	return nil
}

// addPage writes the changed records of a page, and removes the keys that it has passed over.
func (d *differ) addPage(ctx context.Context, page *api.ExportResponse) error {
	// A page with many values ends early. A smaller window then avoids listing the same keys again.
	d.window = min(max(2*len(page.Records), minKnownKeys), maxKnownKeys)
	for _, r := range page.Records {
		if err := d.add(ctx, r); err != nil {
			return err
		}
	}
	var end entry
	if len(page.After) > 0 {
		end = entryOf(&api.BackupRecord{Key: page.After})
	} else if len(page.Next) > 0 { // precedes all keys with that token
		end.BackupRecord = &api.BackupRecord{}
		copy(end.token[:], page.Next)
	}
	old, err := d.advanceTo(ctx, end)
	if !old.valid() {
		return err
	}
	return d.remove(ctx, old)
}

func (d *differ) add(ctx context.Context, r *api.BackupRecord) error {
	switch old, err := d.advanceTo(ctx, entryOf(r)); {
	case err != nil:
		return err
	case len(r.Siblings) > 0:
		d.result.count(r)
		return d.out.write(ctx, r)
	case !old.valid() || old.Fingerprint != r.Fingerprint:
		return fmt.Errorf("%w: key %.80q has the fingerprint of another key", ErrDamaged, r.Key)
	default:
		d.result.count(old.BackupRecord)
		d.unchanged++
		return nil
	}
}

// advanceTo removes the keys of the base that precede e. If the base has the key of e, it consumes
// and returns that entry.
func (d *differ) advanceTo(ctx context.Context, e entry) (entry, error) {
	for {
		old, err := d.peek(ctx, 0)
		if !old.valid() || d.index.order.before(e, old) {
			return entry{}, err
		}
		d.ahead = d.ahead[1:]
		if bytes.Equal(old.Key, e.GetKey()) {
			return old, nil
		}
		if err := d.remove(ctx, old); err != nil {
			return entry{}, err
		}
	}
}

func (d *differ) remove(ctx context.Context, old entry) error {
	return d.out.write(ctx, &api.BackupRecord{Key: old.Key})
}

// finish ends the layer after the last page, and returns the shard.
func (d *differ) finish(ctx context.Context) (shard, error) {
	if err := d.out.flush(ctx); err != nil {
		return shard{}, err
	}
	if d.unchanged == 0 {
		d.out.base = nil
	}
	d.result.Layers = d.out.layers()
	return d.result, nil
}
