package core

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
)

// BulkGate calls write, unless that many bytes of copied data would take the disk space that
// clients need. Its error then matches ErrDiskFull. Replicas use it for the pages of transfers and
// for hints.
type BulkGate func(bytes int, write func() error) error

// Write passes a write of entries through g, which may be nil. Tombstones always pass, because they
// free space.
func (g BulkGate) Write(entries []PageEntry, write func() error) error {
	if g == nil || !slices.ContainsFunc(entries, hasData) {
		return write()
	}
	const entryOverhead = 64 // the token, the version and the store's own bytes
	return g(PageBytes(entries)+entryOverhead*len(entries), write)
}

func hasData(k PageEntry) bool {
	return len(k.Register) > 0 || slices.ContainsFunc(k.Record, func(v distrib.Sibling) bool { return !v.Value.Deleted && !v.Value.Dropped })
}
