package sstable

import (
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

// warmUpBytes is the size of the read that may serve a miss while the cache has space. Such reads
// fill a cold cache many times faster, but cost more bandwidth and page faults. See WarmUpLimiter.
const warmUpBytes = 64 << 10

// warmUpBackoff is the number of misses for which a table reads single blocks after the cache has
// rejected a prefetched block. The cache may have room only for compressed blocks, which the table
// may not have.
const warmUpBackoff = 256

// readData returns the data block at which index is positioned. The caller must release it.
func (r *Reader) readData(index *indexCursor, o block.ReadOptions) (*cache.Handle, error) {
	h := index.handle()
	o.Data = true
	if b, err := r.src.ReadCached(h, o); b != nil || err != nil {
		return b, err
	}
	if o.NoFill || (o.Readahead != nil && o.Readahead.Covers(h)) || !r.src.Cache.HasSpace() {
		return r.src.ReadFile(h, o)
	}
	if r.warmUpPause.Load() > 0 {
		r.warmUpPause.Add(-1)
		return r.src.ReadFile(h, o)
	}
	var b *cache.Handle
	r.opts.WarmUp.try(func() { b = r.readAndPrefetch(index, o) })
	if b == nil {
		return r.src.ReadFile(h, o)
	}
	return b, nil
}

// readAndPrefetch reads warmUpBytes, caches their blocks and returns the first. It returns nil
// after an error, which may concern only the extra bytes.
func (r *Reader) readAndPrefetch(index *indexCursor, o block.ReadOptions) *cache.Handle {
	var ra block.Readahead
	defer ra.Close()
	ra.SetSize(warmUpBytes)
	ra.Limit = r.dataEnd
	o.Readahead = &ra
	b, err := r.src.ReadFile(index.handle(), o)
	if err != nil {
		return nil
	}
	r.prefetchAfter(index.handle(), index.userKey(), &ra)
	return b
}

// prefetchAfter caches the blocks in ra that follow the block h. user is the user key of h's
// separator. prefetchAfter ignores errors, because no caller has asked for those blocks.
func (r *Reader) prefetchAfter(h block.Handle, user []byte, ra *block.Readahead) {
	g := getStates.Get().(*getState)
	defer getStates.Put(g)
	defer g.index.reset()
	g.index.init(r)
	ok := g.index.seekGE(user, ikey.MakeTrailer(ikey.MaxSeq, ikey.KindSeek))
	for ; ok; ok = g.index.next() {
		switch next := g.index.handle(); {
		case next.Offset <= h.Offset:
		case !ra.Contains(next):
			return
		case !r.src.Prefetch(next, ra):
			r.warmUpPause.Store(warmUpBackoff)
			return
		}
	}
}
