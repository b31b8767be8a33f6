package sstable

import (
	"cmp"
	"errors"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/sstable/block"
)

// Salvaged holds the readable parts of a damaged table.
type Salvaged struct {
	// Gaps covers, in ascending order, every user key whose newest entry may be unreadable.
	Gaps []Gap
	// RangeDels holds the range tombstones, unless RangeDelsLost is set. In that case the table may
	// have had any tombstones.
	RangeDels     rangedel.List
	RangeDelsLost bool
	// Properties is zero if the properties are unreadable.
	Properties Properties

	r       *Reader
	blocks  []block.Handle // the intact data blocks
	entries uint64         // entries in blocks
	last    ikey.Key       // last key in blocks; valid if entries > 0

	inBounds func(ikey.Key) bool // nil while the index lists the blocks
}

// Gap is the range of user keys [Start, End). A nil bound means that the table's own bound applies.
// Both are nil unless the order is bytewise.
type Gap struct{ Start, End []byte }

// Salvage finds the readable parts of the table in f, which must stay open while the result is in
// use. If the footer, the properties or the index is damaged or cut off, Salvage finds the blocks
// by their checksums. It returns an error only for a failed read or an unsupported feature.
//
// A checksum does not tell a data block from a meta block, or from a block inside a value. Without
// the index, Salvage therefore accepts a block only if inBounds is true for all of its keys. A nil
// inBounds, for a table with unknown bounds, rules out only implausible sequence numbers.
//
// orders is as in ReaderOptions. Its first element, if any, applies if the properties are
// unreadable. The entries of an ingested table may keep their sequence number 0.
func Salvage(f vfs.File, inBounds func(ikey.Key) bool, orders ...*ikey.Order) (*Salvaged, error) {
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	r := &Reader{counters: &Counters{}, src: block.NewSource(f, size), opts: ReaderOptions{Orders: orders}}
	if len(orders) > 0 {
		r.order = orders[0]
	}
	defer r.release()
	s := &Salvaged{r: r, RangeDelsLost: true}
	var ra block.Readahead
	defer ra.Close()

	haveMeta, err := intact(s.readMetaindex(&ra))
	if err != nil {
		return nil, err
	}
	haveIndex := false
	if haveMeta {
		if haveIndex, err = s.readMetaBlocks(&ra); err != nil {
			return nil, err
		}
	}
	ra.SetSize(block.CompactionReadahead)
	if haveIndex {
		if haveIndex, err = intact(s.followIndex(&ra)); err != nil {
			return nil, err
		}
	}
	if !haveIndex {
		s.inBounds = inBounds
		if inBounds == nil {
			s.inBounds = hasPlausibleSeq
		}
		if err := s.scanInOwnOrder(&ra, haveMeta); err != nil {
			return nil, err
		}
	}
	if len(s.Gaps) == 0 && !s.foundAllEntries() {
		s.Gaps = []Gap{{}}
	}
	if haveIndex { // a scan may have found the properties of a table inside a value
		s.narrowGaps()
	}
	return s, nil
}

// hasPlausibleSeq is false for the keys of the metaindex and of the properties, whose text reads as
// a sequence number above 2^53.
func hasPlausibleSeq(k ikey.Key) bool { return k.Seq() < 1<<53 }

// intact converts a corruption error to false, and returns any other error.
func intact(err error) (bool, error) {
	if _, damaged := corrupt.As(err); damaged {
		return false, nil
	}
	return err == nil, err
}

func (s *Salvaged) foundAllEntries() bool {
	p := &s.Properties
	return p.has(propNumEntries) && s.entries+p.NumRangeDeletions == p.NumEntries
}

// readMetaindex reads the footer and the metaindex.
func (s *Salvaged) readMetaindex(ra *block.Readahead) (err error) {
	r, at := s.r, s.r.src.Size-footerLen
	if at < 0 {
		return corrupt.Errorf(r.src.Name, 0, "file has no footer")
	}
	if err := ra.Load(r.src, at, footerLen); err != nil {
		return err
	}
	if r.footer, err = decodeFooter(r.src.Name, ra.Bytes(at, footerLen), at); err != nil {
		return err
	}
	r.src.Checksum, r.src.ContextBase = r.footer.checksum, r.footer.context
	if err := r.checkFooter(ra); err != nil {
		return err
	}
	return r.readMeta(ra)
}

// readMetaBlocks reads those blocks in the metaindex that are intact. It reports whether the index
// is usable.
func (s *Salvaged) readMetaBlocks(ra *block.Readahead) (haveIndex bool, err error) {
	r := s.r
	haveProps, propsErr := intact(r.readProperties(ra))
	if haveProps {
		s.Properties = r.props
		haveIndex, err = intact(r.readIndex(ra))
	}
	haveRangeDels, rangeErr := intact(r.readRangeDels(ra))
	s.RangeDels, s.RangeDelsLost = r.rangeDels, !haveRangeDels
	_, dictErr := intact(r.readDict(ra))
	return haveIndex, cmp.Or(propsErr, err, rangeErr, dictErr)
}

// followIndex examines the data blocks that the index lists.
func (s *Salvaged) followIndex(ra *block.Readahead) error {
	var c indexCursor
	defer c.reset()
	c.initSequential(s.r, s.r.src)
	var scratch []byte
	inGap := false
	for ok := c.first(); ok; ok = c.next() {
		data, err := s.r.src.ReadUncached(c.handle(), ra, &scratch)
		if err == nil {
			err = s.addDataBlock(c.handle(), data)
		}
		good, err := intact(err)
		if err != nil {
			return err
		}
		if !good {
			if !inGap {
				s.Gaps = append(s.Gaps, Gap{Start: s.afterLast()})
			}
			s.Gaps[len(s.Gaps)-1].End = s.r.order.Successor(c.userKey())
		}
		inGap = !good
	}
	return c.err()
}

// afterLast returns the smallest user key whose value may depend on the entries after the intact
// blocks so far, or nil if there are no such blocks.
func (s *Salvaged) afterLast() []byte {
	if s.entries == 0 {
		return nil
	}
	if s.last.Kind() == ikey.KindMerge && s.r.order == ikey.Bytewise { // it needs the key's older entries
		return append([]byte{}, s.last.User...)
	}
	return s.r.order.Successor(s.last.User)
}

// addDataBlock accepts the block at h if it is a valid data block that follows the earlier ones.
func (s *Salvaged) addDataBlock(h block.Handle, data []byte) error {
	last, entries := s.last.Clone(), s.entries
	origin := s.r.src.Origin(h)
	err := s.eachInBlock(h, data, func(k ikey.Key, _ []byte) error {
		if s.inBounds != nil && !s.inBounds(k) {
			return origin.Errorf("%v is outside the table's bounds", k)
		}
		if (entries > 0 && s.r.order.CompareKeys(last, k) >= 0) || k.Seq() == ikey.MaxSeq || k.Kind() == ikey.KindRangeDelete {
			return origin.Errorf("%v is not the next point entry after %v", k, last)
		}
		last.User, last.Trailer = append(last.User[:0], k.User...), k.Trailer
		entries++
		return nil
	})
	if err != nil {
		return err
	}
	if entries == s.entries {
		return origin.Errorf("data block has no entries")
	}
	s.blocks, s.last, s.entries = append(s.blocks, h), last, entries
	return nil
}

func (s *Salvaged) eachInBlock(h block.Handle, data []byte, fn func(ikey.Key, []byte) error) error {
	var it block.Iter
	if err := s.r.initData(&it, data, h); err != nil {
		return err
	}
	for ok := it.First(); ok; ok = it.Next() {
		key, value := it.Key(), it.Value()
		var err error
		if s.r.embedded {
			key, value, err = s.r.inlineEmbedded(key, value)
		}
		if err == nil {
			err = fn(key, value)
		}
		if err != nil {
			return err
		}
	}
	return it.Err()
}

// Each calls fn for every readable point entry, in order. It stops at the first error from fn. The
// key and the value are valid only during the call.
func (s *Salvaged) Each(fn func(key ikey.Key, value []byte) error) error {
	var ra block.Readahead
	defer ra.Close()
	ra.SetSize(block.CompactionReadahead)
	var scratch []byte
	for _, h := range s.blocks {
		data, err := s.r.src.ReadUncached(h, &ra, &scratch)
		if err == nil {
			err = s.eachInBlock(h, data, fn)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// scanInOwnOrder calls scanBlocks. It starts over if the scan finds properties that name another
// order than it has assumed, because it has then rejected intact data blocks.
func (s *Salvaged) scanInOwnOrder(ra *block.Readahead, haveMeta bool) error {
	assumed := s.r.order
	if err := s.scanBlocks(ra, haveMeta); err != nil || s.r.order == assumed {
		return err
	}
	return s.scanBlocks(ra, haveMeta)
}

// scanBlocks reads the file from its start, without the index. The data blocks come first. If the
// metaindex is lost, scanBlocks also looks for the range tombstones and the properties after them.
//
// After a damaged block, the scan may resume inside a value that itself contains a table. It then
// keeps the entries, but the gap extends over all of them, and no meta block is trusted.
func (s *Salvaged) scanBlocks(ra *block.Readahead, haveMeta bool) error {
	s.Gaps, s.blocks, s.entries = nil, nil, 0
	finder := blockFinder{src: s.r.src}
	defer finder.ra.Close()
	if !haveMeta {
		if err := finder.guessChecksum(); err != nil {
			return err
		}
	}
	var scratch []byte
	inData := true
	for at := int64(0); inData || (!haveMeta && s.Gaps == nil); {
		h, found, err := finder.blockAt(at)
		if err == nil && !found && inData {
			if s.Gaps == nil {
				s.Gaps = []Gap{{Start: s.afterLast()}}
			}
			h, found, err = finder.blockAfter(at)
		}
		if err != nil {
			return err
		}
		if !found {
			break
		}
		at = int64(h.End())
		data, err := s.r.src.ReadUncached(h, ra, &scratch)
		readable, err := intact(err)
		if err != nil {
			return err
		}
		if inData = inData && readable; inData {
			err := s.addDataBlock(h, data)
			if errors.Is(err, corrupt.ErrUnsupported) { // a meta block can have any bytes
				inData = false
			} else if inData, err = intact(err); err != nil {
				return err
			}
		}
		if readable && !inData && !haveMeta && s.Gaps == nil {
			if err := s.addMetaBlock(h, data); err != nil {
				return err
			}
		}
	}
	if s.Gaps == nil && !s.foundAllEntries() {
		s.Gaps = []Gap{{Start: s.afterLast()}}
	}
	return nil
}

// addMetaBlock uses the block at h if it holds the range tombstones or the properties.
func (s *Salvaged) addMetaBlock(h block.Handle, data []byte) error {
	origin := s.r.src.Origin(h)
	if ts, err := s.r.decodeRangeDels(data, origin); err == nil && len(ts) > 0 {
		s.RangeDels, s.RangeDelsLost = ts, false
	}
	if p, err := decodeProperties(data, origin); err == nil && p.has(propNumEntries) {
		s.Properties = p
		s.RangeDelsLost = s.RangeDelsLost && p.NumRangeDeletions > 0
		var known bool
		if s.r.order, known = ikey.FindOrder(p.Comparator, s.r.opts.Orders); !known {
			return unknownComparator(origin.File, p)
		}
	}
	return nil
}
