package replica

import (
	"bytes"
	"container/list"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// registerCacheBytes is the approximate size of a replica's register cache, which is split into
// equal shards. It is small and meant for hot keys, because each entry is about a dozen objects
// that every GC cycle has to scan.
const (
	registerCacheBytes = 4 << 20
	shards             = 64
)

// registerCache is one shard of an LRU cache of register states and record heads. It also holds the
// shard's metaTable. A caller that adds or removes a key must hold that key's stripe lock, which
// keeps the cache consistent with the store. The zero value is ready to use.
type registerCache struct {
	mu    sync.Mutex // guards the fields below
	keys  map[string]*list.Element
	order list.List // of *cacheEntry, most recently used first
	bytes int

	metas metaTable
}

// cacheEntry is the cached state of one key. It is immutable.
type cacheEntry struct {
	key   string
	state register.State
	head  core.Head
	bytes int
}

// getMeta returns the cached recordMeta of key, if there is one.
func (k *registerCache) getMeta(key []byte) (o recordMeta, ok bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.metas.get(hashOf(key))
}

// putMeta caches the metadata of the record that is now stored for key, and drops any full entry.
func (k *registerCache) putMeta(key []byte, o recordMeta) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.remove(key)
	k.metas.set(hashOf(key), o)
}

// get returns the entry for key, or nil.
func (k *registerCache) get(key []byte) *cacheEntry {
	k.mu.Lock()
	defer k.mu.Unlock()
	e := k.keys[string(key)]
	if e == nil {
		return nil
	}
	k.order.MoveToFront(e)
	return e.Value.(*cacheEntry)
}

// put caches the state and head that are now stored for key. It skips large records.
func (k *registerCache) put(key []byte, state register.State, head core.Head) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.remove(key)
	if o, ok := metaOfRegister(&state, &head, state.Value.Record); ok {
		k.metas.set(hashOf(key), o)
	}
	n := &cacheEntry{key: string(key), state: state, head: head, bytes: len(key) + state.Value.Size()}
	for i := range head.Record {
		s := &head.Record[i]
		if len(s.Value.Data) > core.MaxInlineBytes { // the stored head does not contain this value
			return
		}
		if !slices.ContainsFunc(state.Value.Record, func(o distrib.Sibling) bool { return o.Dot == s.Dot }) {
			n.bytes += register.VersionBytes + len(s.Value.Data)
		}
	}
	const shardBytes = registerCacheBytes / shards
	if len(head.External) > 0 || n.bytes > shardBytes/4 {
		return
	}
	if k.keys == nil {
		k.keys = map[string]*list.Element{}
	}
	k.keys[n.key] = k.order.PushFront(n)
	for k.bytes += n.bytes; k.bytes > shardBytes; {
		k.drop(k.order.Back())
	}
}

// invalidate removes a key that is about to change.
func (k *registerCache) invalidate(key []byte) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.remove(key)
}

// invalidateRange removes all keys in the range that is being deleted.
func (k *registerCache) invalidateRange(f *rangeDeletion) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for key, e := range k.keys {
		if f.has([]byte(key)) {
			k.drop(e)
		}
	}
	k.metas.clear() // its entries hold only key hashes, so clear them all
}

// remove drops the entry and the metadata of key. k.mu must be held, as for drop.
func (k *registerCache) remove(key []byte) {
	if e := k.keys[string(key)]; e != nil {
		k.drop(e)
	}
	k.metas.invalidate(hashOf(key))
}

func (k *registerCache) drop(e *list.Element) {
	n := k.order.Remove(e).(*cacheEntry)
	delete(k.keys, n.key)
	k.bytes -= n.bytes
}

// cloneRecord returns a copy of r with its own value bytes. The bytes in a request are only
// borrowed.
func cloneRecord(r core.Record) core.Record {
	r = slices.Clone(r)
	for i := range r {
		r[i].Value.Data = bytes.Clone(r[i].Value.Data)
	}
	return r
}
