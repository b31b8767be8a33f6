package sstable

import (
	"bytes"
	"context"
	"fmt"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// VerifyStats counts the data that Verify checked.
type VerifyStats struct {
	Blocks     uint64 // data blocks
	Bytes      uint64 // size of the data blocks on disk
	Entries    uint64 // point entries and range tombstones
	Deletions  uint64 // point tombstones and range tombstones
	RangeDels  uint64
	FilterKeys uint64 // user keys checked against the filter
}

// Verify reads the data and meta blocks of the table, bypassing the cache, and returns the first
// problem that it finds. It checks that
//
//   - all checksums match,
//   - the entries are in order,
//   - each data block lies between its separators,
//   - the counts in the properties are correct, and
//   - the filter matches every key.
func (r *Reader) Verify(ctx context.Context) (VerifyStats, error) {
	return r.VerifyEach(ctx, func(ikey.Key, []byte) error { return nil })
}

// VerifyEach is like Verify, but also calls each for every point entry, in order. It stops at the
// first error from each. The key and the value are valid only during the call.
func (r *Reader) VerifyEach(ctx context.Context, each func(key ikey.Key, value []byte) error) (VerifyStats, error) {
	v := verifier{r: r, each: each, filter: filterCursor{r: r}}
	defer v.filter.close()
	defer v.readahead.Close()
	v.readahead.SetSize(block.CompactionReadahead)
	v.readahead.Limit = r.dataEnd
	defer v.index.reset()
	v.index.initSequential(r, r.src)
	if err := r.verifyMeta(); err != nil {
		return v.stats, err
	}
	for ok := v.index.first(); ok; ok = v.index.next() {
		if err := ctx.Err(); err != nil {
			return v.stats, err
		}
		if err := v.checkBlock(v.index.handle()); err != nil {
			return v.stats, err
		}
	}
	if err := v.index.err(); err != nil {
		return v.stats, err
	}
	if err := v.countRangeDels(); err != nil {
		return v.stats, err
	}
	return v.stats, v.checkCounts()
}

// verifyMeta verifies the checksums of the index, the metaindex and every meta block.
func (r *Reader) verifyMeta() error {
	var ra block.Readahead
	var scratch []byte
	defer ra.Close()
	for _, m := range append([]MetaBlock{{"index", r.footer.index}, {"metaindex", r.footer.metaindex}}, r.meta...) {
		var err error
		if m.Name == metaProperties {
			_, err = r.propertyBlock(&ra, m.Handle)
		} else {
			_, err = r.src.ReadUncached(m.Handle, &ra, &scratch)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", m.Name, err)
		}
	}
	return nil
}

type verifier struct {
	r         *Reader
	each      func(key ikey.Key, value []byte) error
	index     indexCursor
	filter    filterCursor
	data      block.Iter
	readahead block.Readahead
	scratch   []byte
	last      ikey.Key // copy of the previous key
	sep       []byte   // separator of the previous block
	stats     VerifyStats
	hidden    uint64 // entries shadowed by a newer one for the same user key
}

// checkBlock checks one data block and its index entry.
func (v *verifier) checkBlock(h block.Handle) error {
	data, err := v.r.src.ReadUncached(h, &v.readahead, &v.scratch)
	if err != nil {
		return err
	}
	if err := v.r.initData(&v.data, data, h); err != nil {
		return err
	}
	v.stats.Blocks++
	v.stats.Bytes += h.Size + block.TrailerLen
	origin := v.r.src.Origin(h)
	n := 0
	for ok := v.data.First(); ok; ok = v.data.Next() {
		k := v.data.Key()
		if n == 0 {
			if err := v.checkFirstKey(k, origin); err != nil {
				return err
			}
		}
		if v.stats.Entries > 0 && v.r.order.CompareKeys(v.last, k) >= 0 {
			return origin.Errorf("keys are out of order: %v after %v", k, v.last)
		}
		if err := v.checkEntry(k, origin); err != nil {
			return err
		}
		value := v.data.Value()
		if v.r.embedded {
			if k, value, err = v.r.inlineEmbedded(k, value); err != nil {
				return err
			}
		}
		if err := v.each(k, value); err != nil {
			return err
		}
		n++
	}
	if err := v.data.Err(); err != nil {
		return err
	}
	if n == 0 {
		return origin.Errorf("data block has no entries")
	}
	if v.r.order.Compare(v.last.User, v.index.userKey()) > 0 {
		return origin.Errorf("last key %v is greater than the block's separator %q", v.last, v.index.userKey())
	}
	v.sep = append(v.sep[:0], v.index.userKey()...)
	return nil
}

// checkFirstKey checks a block's first key against the previous separator, and against the first
// key in the index if there is one.
func (v *verifier) checkFirstKey(k ikey.Key, origin block.Origin) error {
	if v.stats.Blocks == 1 {
		return nil
	}
	c := v.r.order.Compare(k.User, v.sep)
	if c < 0 || (c == 0 && v.r.format.UserKeys) {
		return origin.Errorf("first key %v does not sort after the previous block's separator %q", k, v.sep)
	}
	if fk := v.index.leaf().FirstKey(); fk != nil {
		if want, ok := ikey.Decode(fk); !ok || !bytes.Equal(want.User, k.User) {
			return origin.Errorf("first key is %v, but the index has %x", k, fk)
		}
	}
	return nil
}

func (v *verifier) checkEntry(k ikey.Key, origin block.Origin) error {
	same := v.stats.Entries > 0 && v.r.order.Equal(k.User, v.last.User)
	v.stats.Entries++
	if same && v.last.Kind() != ikey.KindMerge {
		v.hidden++
	}
	switch k.Kind() {
	case ikey.KindDelete, ikey.KindSingleDelete:
		v.stats.Deletions++
	case ikey.KindSet, ikey.KindMerge, ikey.KindBlobIndex, ikey.KindEntity:
	case ikey.KindRangeDelete, ikey.KindLogData:
		return origin.Errorf("data block contains %v, which is not a point entry", k)
	default:
		return unsupported(origin.File, "entry kind %v of key %q", k.Kind(), k.User)
	}
	v.last.User = append(v.last.User[:0], k.User...)
	v.last.Trailer = k.Trailer
	filterKey, hasFilter := v.r.filterKey(k.User)
	if same || !hasFilter {
		return nil
	}
	may, err := v.filter.mayContain(k.User, k.Trailer, filterKey)
	if err != nil {
		return err
	}
	v.stats.FilterKeys++
	if !may {
		return corrupt.Errorf(v.r.src.Name, int64(v.filter.handle.Offset), "filter has a false negative for %v", k)
	}
	return nil
}

// countRangeDels counts the range tombstones as stored, including empty ones.
func (v *verifier) countRangeDels() error {
	h, ok := v.r.findMeta(metaRangeDel)
	if !ok {
		return nil
	}
	var ra block.Readahead
	defer ra.Close()
	data, err := v.r.src.ReadUncached(h, &ra, &v.scratch)
	if err != nil {
		return err
	}
	ts, err := v.r.decodeRangeDels(data, v.r.src.Origin(h))
	n := uint64(len(ts))
	v.stats.Entries += n
	v.stats.Deletions += n
	v.stats.RangeDels += n
	return err
}

// checkCounts compares the observed counts with the table's properties.
func (v *verifier) checkCounts() error {
	p, s := &v.r.props, &v.stats
	// RocksDB 11 does not count the blocks that it buffers while it samples them for a dictionary.
	blocks := max(p.NumDataBlocks, s.Blocks)
	for _, c := range []struct {
		name      string
		want, got uint64
	}{
		{propNumEntries, p.NumEntries, s.Entries},
		{propNumDeletions, p.NumDeletions, s.Deletions},
		{propNumRangeDels, p.NumRangeDeletions, s.RangeDels},
		{propHidden, p.Hidden, v.hidden},
		{propNumBlocks, blocks, s.Blocks},
	} {
		if p.has(c.name) && c.want != c.got {
			h, _ := v.r.findMeta(metaProperties)
			return v.r.src.Origin(h).Errorf("property %s is %d, but the table contains %d", c.name, c.want, c.got)
		}
	}
	return nil
}
