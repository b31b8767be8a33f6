package cache

import (
	"github.com/stretchr/testify/require"
)

// checkAccounting recomputes the counters of an idle cache from its data structures and compares
// them with the stored values. uncached lists the pinned handles that are not in the cache. It
// returns the total size of the slabs and mappings that contain a pinned buffer.
func checkAccounting(t require.TestingT, c *Cache, uncached []*Handle) (pinnedMapped int64) {
	var mapped, emptySlabs int64
	for i := range c.arena.classes {
		cl := &c.arena.classes[i]
		free, total := 0, 0
		for b, s := range cl.bins {
			for ; s != nil; s = s.next {
				require.Equal(t, b, s.bin)
				require.Equal(t, b, s.wantBin())
				require.False(t, s.evacuating)
				mapped += cl.slabBytes
				free += len(s.freeSlots)
				total += len(s.owners)
				if b == 0 {
					emptySlabs++
				}
				pinned := false
				for slot, h := range s.owners {
					if h != nil {
						require.Same(t, s, h.slab)
						require.Equal(t, slot, h.slot)
						pinned = pinned || h.pinned()
					}
				}
				if pinned {
					pinnedMapped += cl.slabBytes
				}
			}
		}
		require.Equal(t, free, cl.free)
		require.Equal(t, total, cl.total)
	}
	require.Equal(t, emptySlabs, c.arena.emptySlabs.Load())

	pinned := int64(0)
	count := func(h *Handle) {
		if h.pinned() {
			pinned += h.size
		}
		if h.slab == nil {
			mapped += h.size
			if h.pinned() {
				pinnedMapped += h.size
			}
		}
	}
	for i := range c.shards {
		checkShard(t, &c.shards[i], count)
	}
	for _, h := range uncached {
		require.False(t, h.cached())
		count(h)
	}
	m, compressed := c.Metrics(), int64(0)
	for i := range c.compressed {
		compressed += checkCompressedShard(t, &c.compressed[i])
	}
	for range len(c.segments.free) {
		seg := <-c.segments.free
		mapped += seg.charge
		c.segments.free <- seg
	}
	require.Equal(t, compressed, m.CompressedBytes)
	require.Equal(t, mapped+compressed, m.Bytes)
	require.Equal(t, pinned, m.PinnedBytes)
	return pinnedMapped
}

// checkCompressedShard returns the bytes that are charged for the segments of s.
func checkCompressedShard(t require.TestingT, s *compressedShard) (charged int64) {
	live, entries := map[*segment]int{}, 0
	for file, blocks := range s.files {
		for offset, l := range blocks {
			e := s.segments[l.segment].entry(int(l.at))
			require.Equal(t, Key{File: file.num, Offset: offset, owner: file.owner}, e.key())
			live[s.segments[l.segment]] += len(e)
			entries++
		}
	}
	require.Equal(t, entries, s.entries)
	for q, segments := range s.queue {
		for _, seg := range segments {
			require.Same(t, seg, s.segments[seg.id])
			require.Equal(t, queueID(q), seg.queue)
			require.Equal(t, live[seg], seg.live)
			delete(live, seg)
			charged += seg.charge
		}
	}
	require.Empty(t, live, "segments that are in no queue")
	return charged
}

func checkShard(t require.TestingT, s *shard, visit func(*Handle)) {
	inTable, inFiles := 0, 0
	for _, h := range s.buckets {
		for ; h != nil; h = h.chain {
			require.Same(t, h, s.find(h.key, h.hash))
			require.True(t, h.cached())
			visit(h)
			inTable++
		}
	}
	for file, h := range s.files {
		require.NotNil(t, h)
		for ; h != nil; h = h.fileNext {
			require.Equal(t, file, h.key.file())
			inFiles++
		}
	}
	inQueues := 0
	for q := range s.queue {
		n, bytes := 0, int64(0)
		for h := s.queue[q].oldest; h != nil; h = h.newer {
			require.Equal(t, queueID(q), h.queue)
			n++
			bytes += h.size
		}
		require.Equal(t, n, s.queue[q].n)
		require.Equal(t, bytes, s.queue[q].bytes)
		inQueues += n
	}
	require.Equal(t, s.entries, inTable)
	require.Equal(t, s.entries, inFiles)
	require.Equal(t, s.entries, inQueues)
}
