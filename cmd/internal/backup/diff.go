package backup

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"

	"github.com/cambiumdb/cambium/distrib/api"
)

// A request names between minKnownKeys and maxKnownKeys records of the base, but ends once their
// keys have maxKnownBytes.
const minKnownKeys, maxKnownKeys, maxKnownBytes = 256, 8192, 1 << 20

// baseEntry is an entry of an index.
type baseEntry struct {
	entry
	unchanged bool // the cluster has confirmed it
}

// differ writes the differences between the pages of an export and the base of a layerWriter. It
// reads only the indexes of the base.
type differ struct {
	out    *layerWriter
	ahead  []baseEntry  // the next keys of the base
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
		d.ahead = append(d.ahead, baseEntry{entry: d.index.at})
		if err := d.index.advance(ctx); err != nil {
			return entry{}, err
		}
	}
	return d.ahead[i].entry, nil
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
	unchanged, err := d.markUnchanged(page)
	if err != nil {
		return err
	}
	// A page with many values ends early. A smaller window then avoids listing the same keys again.
	d.window = min(max(2*(len(page.Records)+unchanged), minKnownKeys), maxKnownKeys)
	for _, r := range page.Records {
		if err := d.advancePast(ctx, entryOf(r)); err != nil {
			return err
		}
		d.result.count(r)
		if err := d.out.write(ctx, r); err != nil {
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
	return d.advancePast(ctx, end)
}

// markUnchanged marks the entries that page confirms, and returns their number.
func (d *differ) markUnchanged(page *api.ExportResponse) (n int, err error) {
	var checksum uint32
	for i := range min(len(page.Unchanged), len(d.ahead)) {
		if page.Unchanged[i] {
			d.ahead[i].unchanged = true
			checksum = crc32.Update(checksum, crc32.IEEETable, d.ahead[i].Key)
			n++
		}
	}
	if checksum != page.UnchangedChecksum {
		return 0, fmt.Errorf("%w: a key has the fingerprint of another key", ErrDamaged)
	}
	return n, nil
}

// advancePast consumes the keys of the base through e, which is a changed record or the end of a
// page. It removes those that are neither unchanged nor replaced by e.
func (d *differ) advancePast(ctx context.Context, e entry) error {
	for {
		old, err := d.peek(ctx, 0)
		if !old.valid() || d.index.order.before(e, old) {
			return err
		}
		isReplaced := len(e.GetSiblings()) > 0 && bytes.Equal(old.Key, e.Key)
		if d.ahead[0].unchanged {
			d.result.count(old.BackupRecord)
			d.unchanged++
		} else if !isReplaced {
			if err := d.out.write(ctx, &api.BackupRecord{Key: old.Key}); err != nil {
				return err
			}
		}
		d.ahead = d.ahead[1:]
	}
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
