// Package compaction decides which tables to rewrite, and rewrites them. Deciding is pure: a Policy
// derives a Plan from a Version. Run executes a plan by reading and writing tables, and returns a
// manifest edit for the caller to install. Flush does the same for a memtable.
//
// The package is importable but carries no compatibility promise: its API may change in any
// release. Applications should use package engine.
//
//	policy := compaction.NewLeveled(compaction.Options{})
//	if plan := policy.Pick(version, busy); plan != nil && busy.Reserve(plan) {
//		result, err := compaction.Run(ctx, env, plan) // nothing is installed yet
//		if err == nil {
//			if err = busy.Verify(plan, current); err == nil {
//				err = set.Apply(result.Edit)
//			}
//		}
//		busy.Release(plan)
//	}
//
// There are two policies: NewLeveled and NewTiered. PickDeleteOnly, Garbage.Pick, PickBlobGC,
// PickSmallFiles and Manual make plans that are independent of the policy. Pick chooses among the
// automatic kinds. The scripts in testdata show examples. Damage describes a tree with
// corrupt files.
//
// # Errors
//
// If Run or Flush fails, the inputs are unchanged, and the outputs are removed if possible. A crash
// or a failed removal can leave only files that no manifest refers to.
//
// # Concurrency
//
// A Policy is immutable. Plans and Versions must not be modified after they are created. The caller
// that runs a plan must hold a reference to the Version from which it was picked until the edit is
// installed or abandoned. Any number of calls to Run and Flush may proceed concurrently, if each
// has its own Env and all plans are reserved in the same Reservations.
package compaction

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
	"github.com/cambiumdb/cambium/sstable/block"
)

// Policy chooses the next compaction. All methods are pure and safe for concurrent use.
type Policy interface {
	// Pick returns the most urgent plan that does not conflict with the reservations in busy, or
	// nil if there is none. busy may be nil. Without new writes, repeatedly picking and running
	// plans eventually makes Pick return nil.
	Pick(v *manifest.Version, busy *Reservations) *Plan
	// Debt estimates how many bytes compactions must rewrite before Pick returns nil. It is 0 if
	// and only if there is no work left.
	Debt(v *manifest.Version) int64
	// Scores returns one entry per level that shows how close the level is to being compacted.
	Scores(v *manifest.Version) []LevelScore
}

// LevelScore compares the size of a level with the policy's target. A level with Score >= 1 needs
// compaction.
type LevelScore struct {
	Level int
	Files int
	Bytes int64
	// Target is the target size in bytes. It is 0 for L0, which is scored by its number of files,
	// and for a level that should be empty. It is math.MaxInt64 for a level without a size limit,
	// such as the last level.
	Target int64
	Score  float64
}

// Options configures a policy. A zero field selects the default.
type Options struct {
	// l0Trigger is the number of L0 tables that triggers a compaction of L0. A higher value reduces
	// write amplification, but point reads must check more tables. The default is 4.
	l0Trigger int
	// BaseBytes is the target size of the base level, into which the leveled policy compacts L0. It
	// works best at the total size of l0Trigger tables in L0. The default is 64 MiB.
	BaseBytes int64
	// Ratio is the maximum size ratio between adjacent levels. A higher value gives fewer levels
	// and uses less space, but each compaction rewrites more of its output level. The default is
	// 16.
	Ratio int
	// TargetFileBytes is the target size of an output table. Smaller tables allow smaller
	// compactions, but there are more files. The default is 32 MiB.
	TargetFileBytes int64
	// LastFileBytes, if it is larger, is the target size in the last level. See the function
	// LastFileBytes.
	LastFileBytes int64
	// SmallFileBytes is the size below which PickSmallFiles merges tables and blob files. It must
	// be at most Env.BlobFileBytes and a sixteenth of TargetFileBytes. The default is 1/64 of the
	// latter.
	SmallFileBytes int64
	// MaxRuns is the number of sorted runs that the tiered policy allows, counting each L0 table as
	// a run. The tree can exceed it while compactions are running. A higher value reduces write
	// amplification, but point reads must check more tables. The default is 14.
	MaxRuns int
	// MaxSpace is the maximum size of the whole tree under the tiered policy, as a multiple of the
	// size of the last level. A higher value trades disk space for lower write amplification. The
	// default is 1.6.
	MaxSpace float64
}

func (o Options) withDefaults() Options {
	if o.l0Trigger <= 0 {
		o.l0Trigger = 4
	}
	if o.BaseBytes <= 0 {
		o.BaseBytes = 64 << 20
	}
	if o.Ratio < 2 {
		o.Ratio = 16
	}
	if o.TargetFileBytes <= 0 {
		o.TargetFileBytes = 32 << 20
	}
	if o.SmallFileBytes <= 0 {
		o.SmallFileBytes = o.TargetFileBytes / 64
	}
	return o
}

// maxGrandparentOverlap limits how many bytes of the next level one output table may overlap, as a
// multiple of the target file size. That overlap determines the cost of compacting the table later.
const maxGrandparentOverlap = 10

// Values of Plan.Reason. The engine stores these strings with its write statistics, so they must
// not change.
const (
	reasonL0         = "l0files"    // L0 has too many tables
	ReasonReads      = "reads"      // L0 slows down many seeks
	reasonSize       = "size"       // a level exceeds its target size
	reasonRuns       = "runs"       // too many sorted runs overlap
	reasonSpace      = "space"      // tables hold old versions, or are poorly compressed
	reasonManual     = "manual"     // the user requested the compaction
	reasonTombstones = "tombstones" // tables hold deleted entries or tombstones
	reasonExpired    = "expired"    // a table holds expired values, or has no live entries
	reasonMarked     = "marked"     // RocksDB marked the table for compaction
	reasonBlobGC     = "values"     // blob files hold too much garbage
	reasonSmallFiles = "small"      // there are many small tables or blob files
	reasonDamage     = "damage"     // a damaged table is being moved down, isolated or dropped
	reasonBackfill   = "backfill"   // the user adds entries below all others
	ReasonFlush      = "flush"      // a memtable flush; never set in a Plan
)

// Plan describes one compaction, which merges the tables of Inputs into the level Output. Inputs is
// in ascending order of level. L0 tables are listed newest first, and the tables of other levels
// are in key order.
type Plan struct {
	Inputs []Input
	Output int
	Reason string
	// grandparents are the tables below Output that the plan overlaps, in key order. The compaction
	// splits its output so that no table overlaps too many of them.
	grandparents []*manifest.Table
	// maxOverlap, if positive, replaces the usual limit on those bytes of grandparents.
	maxOverlap int64
	// align makes output tables end where grandparents begin, even if they grow to twice the target
	// size. Overlapping tables in different levels then share their boundaries.
	align bool
	// RelocateBlobs is the set of blob files being garbage collected. The compaction copies every
	// value that its output references in these files to a new blob file.
	RelocateBlobs map[uint64]bool
	// TrivialMove is true if the inputs, which are all in one level, move to Output without being
	// rewritten.
	TrivialMove bool
	// DropIfDeleted is true if the only input is a damaged table. Run removes it without reading it
	// if newer range tombstones hide it from every reader, and otherwise returns a nil Result.
	DropIfDeleted bool

	clip *clip // if not nil, only these keys of the first input go to Output

	purge bool    // see Purge
	newer []Input // for a purge, the newer tables that overlap the input

	backfill *backfill // see Backfill; the plan may then have no input tables
}

// IsRoutine reports whether the plan only restores the shape of the tree after writes.
func (p *Plan) IsRoutine() bool {
	return p.Reason == reasonL0 || p.Reason == reasonSize || p.Reason == reasonRuns
}

// Input is the set of tables that a plan takes from one level.
type Input struct {
	Level  int
	Tables []*manifest.Table
}

// Bytes returns the total size of the input tables.
func (p *Plan) Bytes() int64 {
	var n int64
	for _, in := range p.Inputs {
		n += totalBytes(in.Tables)
	}
	return n
}

// String formats the plan like "L0[a..c] + L1[b..d] -> L1".
func (p *Plan) String() string {
	var b strings.Builder
	for i, in := range p.Inputs {
		if i > 0 {
			b.WriteString(" + ")
		}
		fmt.Fprintf(&b, "L%d", in.Level)
		for _, t := range in.Tables {
			b.WriteString(rangeOf(t).String())
		}
	}
	fmt.Fprintf(&b, " -> L%d", p.Output)
	return b.String()
}

// Limiter limits the rate of flushes and compactions. Wait is called with the number of bytes
// written since the previous call, which may be 0. It blocks until the work may continue, or
// returns an error if ctx is done. Each merge calls Wait about once per 64 KiB of input, and
// several goroutines may call it concurrently.
type Limiter interface {
	Wait(ctx context.Context, n int) error
}

// Env provides the files, settings and callbacks that Run and Flush need from the database. They do
// not modify it.
type Env struct {
	FS         vfs.FS
	Dir        string
	NewFileNum func() uint64 // allocates the number of an output file
	// OpenTable returns a reader for t and a function that releases the reader.
	OpenTable func(t *manifest.Table) (*sstable.Reader, func(), error)
	// OpenBlob is like OpenTable, for a blob file. It is needed only for Plan.RelocateBlobs, Merger
	// and wide columns.
	OpenBlob func(num uint64) (*blob.Reader, func(), error)
	// WriterOptions returns the options for output tables in a level. Run and Flush set FileNumber,
	// CreationTime, the order and the column family themselves.
	WriterOptions   func(outputLevel int) sstable.WriterOptions
	TargetFileBytes int64 // target size of an output table; the default is 32 MiB
	LastFileBytes   int64 // as in Options
	// Subcompactions is the maximum number of key ranges that Run merges concurrently for one plan.
	// Each range needs as many buffers as a whole compaction. If it is greater than 1, every
	// function in Env must be safe for concurrent use. The default is 1.
	Subcompactions int
	// MaxReadahead is the largest read of an input table in bytes. It must be a power of two. The
	// default is 1 MiB.
	MaxReadahead int
	// WriteBuffer is the size of each write to an output in bytes. The default is 1 MiB.
	WriteBuffer int
	// MinBlobSize is the length in bytes at which a value without a TTL is written to a blob file.
	// If it is 0, no values are separated. A value is compressed with BlobCompression if that saves
	// enough space. A blob file is closed when it reaches BlobFileBytes.
	MinBlobSize     int64
	BlobCompression block.Compression
	BlobFileBytes   int64 // the default is 256 MiB
	// Cache supplies the buffers for compressing large values. If it is nil, they come from the Go
	// heap.
	Cache *cache.Cache
	// PrepopulateCache, if not nil, is called for each data block that is written, and may insert
	// the block into Cache. The slices are as in sstable.WriterOptions.OnBlock. If an output is
	// discarded, its blocks are evicted from Cache.
	PrepopulateCache func(k cache.Key, phys, raw []byte)
	// Snapshots holds the sequence numbers of the open snapshots in ascending order. The caller
	// must collect them after all input entries have become visible, so that any later snapshot
	// needs only the newest version of each key.
	Snapshots []uint64
	NowMillis uint64 // current Unix time in milliseconds, for TTL expiry
	// ReadDeadTables keeps Run from dropping a whole table of tombstones and expired values, which
	// it otherwise does regardless of Snapshots. A concurrent backfill may add older entries, and a
	// transaction may need the tombstones to detect a conflict.
	ReadDeadTables bool
	// Merger, if not nil, folds merge operands. Otherwise they are copied.
	Merger Merger
	// Filter, if not nil, deletes values in Run. It needs OpenBlob.
	Filter *Filter
	// MaxFoldBytes, if positive, limits the size of a value that is folded from operands. It does
	// not apply to the plans of Manual.
	MaxFoldBytes int
	// Version is the version from which the plan was picked. The caller holds a reference to it.
	// For Flush, it only has to identify the column family.
	Version *manifest.Version
	// Damage holds the files that are known to be damaged. Outputs end at the bounds of such
	// tables.
	Damage Damage
	// OnTableWrite, if not nil, is called with the number of bytes written to table files. It may
	// be called several times per output, and also for outputs that are later discarded.
	OnTableWrite func(level int, reason string, bytes int64)
	// OnBlobWrite is like OnTableWrite, for blob files.
	OnBlobWrite func(reason string, bytes int64)
	// OnProgress, if not nil, is called periodically with the number of point entries read since
	// the previous call.
	OnProgress func(entries uint64)

	// Limiter and Logger are optional.
	Limiter Limiter
	Logger  *slog.Logger
}

// wait reports n written bytes to the limiter and blocks until the work may continue. It returns an
// error if ctx is done. It also yields the processor, because runnable goroutines would otherwise
// wait up to 10 ms for the scheduler to preempt the compaction.
func (env *Env) wait(ctx context.Context, n int64) error {
	runtime.Gosched()
	if env.Limiter != nil {
		if err := env.Limiter.Wait(ctx, int(n)); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// fileSizes returns the options that determine the size of output tables.
func (env *Env) fileSizes() Options {
	return Options{TargetFileBytes: env.TargetFileBytes, LastFileBytes: env.LastFileBytes}.withDefaults()
}

// Result describes a completed compaction or flush. In always equals Out + Dropped.Total(). These
// counts include point entries only, not range tombstones.
type Result struct {
	Edit                    *manifest.Edit
	In, Out                 uint64
	Dropped                 Dropped
	BytesRead, BytesWritten int64 // total sizes of the tables read and written
	BlocksReused            int   // data blocks written without being recompressed
	BlobBytesRelocated      int64 // bytes of values copied from one blob file to another
	BlobBytesWritten        int64 // bytes of records in new blob files
	Tables                  []*manifest.Table
	// Filtered is the number of values that Env.Filter has dropped. If it is not 0, the caller must
	// make the snapshots at or above Filter.FromSeq keep reading the version before Edit.
	Filtered uint64
	// Dead maps a blob file number to the records that lost their last reference. It covers all new
	// garbage in Edit for the files that satisfy ShouldPunchHoles, and omits other files. The
	// records are dead only once Edit is installed.
	Dead map[uint64]*blob.DeadSet
}
