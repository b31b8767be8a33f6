// Package private holds the engine's options that only the cluster's node needs. They are not part
// of the supported API, and a program outside this repository cannot set them.
//
//	var opts engine.Options
//	private.Of(&opts).ListL0Keys = true
package private

import "time"

// Options is the private part of engine.Options. The zero value turns everything off.
type Options struct {
	// RepairGrace is the time that the application has to call RepairFiles for a damaged table. The
	// column family's compactions wait meanwhile, unless that delays writes. After that time, they
	// move the table down, which rewrites the data below it.
	RepairGrace time.Duration
	// ListL0Keys stores a second copy of the keys in each L0 table that has at most 64 KiB of them.
	// A repair then reports exactly the keys of a damaged block. Without the copy, it reports the
	// block's range, which in such a table can span most of the database.
	ListL0Keys bool
	// AdaptiveCachePrepopulation keeps newly written tables out of the block cache while the
	// database is busy and has served no Get recently. By default, flushes and compactions
	// always offer their output to the cache. The option saves CPU under a write-only load, but the
	// first reads after such a load go to disk. The option also keeps a column family cached across
	// flushes and compactions, if it takes under half of the database and a quarter of its memory.
	AdaptiveCachePrepopulation bool
}

// Holder is embedded in engine.Options. It has no exported field or method that could be promoted.
type Holder struct{ options Options }

func (h *Holder) private() *Options { return &h.options }

// Of returns the private part of opts, which is an *engine.Options.
func Of(opts interface{ private() *Options }) *Options { return opts.private() }
