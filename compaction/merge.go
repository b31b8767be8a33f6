package compaction

import (
	"context"
	"fmt"

	"github.com/cambiumdb/cambium/internal/base/invariants"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/operands"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// merge is the main loop of Run and Flush. It reads one range of user keys and writes the entries
// that must be kept.
type merge struct {
	env      *Env
	iter     compactionIter
	spans    rangedel.List   // range tombstones to write
	splitter *outputSplitter // nil if there is only one output
	outputs  outputWriter
	blobs    valueSeparator
	purger   *purger // nil unless the plan is from Purge

	input       iterator.Iterator
	readahead   blob.Readahead
	chain       operands.Chain // the operands that are being collected
	chainStripe int            // their snapshot stripe
	maxFold     int            // see Env.MaxFoldBytes

	entries        uint64 // point entries read
	filtered       uint64 // values that Env.Filter has dropped
	lower          []byte // start of the current output's key range; nil if unbounded
	upper          []byte // exclusive end of the merge's key range; nil if unbounded
	last           []byte // previous user key, in a reused buffer
	started        bool   // last is valid
	unpaced        int    // work since the last call to pace, in bytes
	reported       uint64 // entries already reported to Env.OnProgress
	relocatedBytes int64  // bytes of values copied from one blob file to another
	garbage        map[uint64]*blobGarbage
}

// blobGarbage accumulates the garbage that a merge creates in one blob file.
type blobGarbage struct {
	manifest.BlobGarbage
	dead *blob.DeadSet // nil unless ShouldPunchHoles is true for the file
}

// A merge checks its context and its limiter after every paceBytes of input. Each entry counts as
// entryCost bytes in addition to its size, so that many tiny entries do not delay the check.
const (
	paceBytes = 64 << 10
	entryCost = 32
)

// run merges the entries that the iterator returns. On success, the contents of the outputs are
// durable, but their directory entries are not. If this merge or another subcompaction of the same
// plan fails, the caller must call discard.
func (m *merge) run(ctx context.Context, it iterator.Iterator) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	m.input = it
	defer m.readahead.Close()
	for ok := m.seekStart(it); ok; ok = it.Next() {
		key := it.Key()
		if m.upper != nil && m.env.Version.Order.Compare(key.User, m.upper) >= 0 {
			break
		}
		if err := m.processEntry(ctx, key, it.Value()); err != nil {
			return err
		}
	}
	if err := it.Err(); err != nil && !mutants.Enabled(mutants.SkipUnreadableBlocks) {
		return err
	}
	if err := m.endKey(ctx); err != nil {
		return err
	}
	if err := m.splitBefore(ctx, nil, true); err != nil {
		return err
	}
	if err := m.outputs.finish(ctx, m.spans.Truncate(m.env.Version.Order, m.lower, m.upper)); err != nil {
		return err
	}
	if err := m.blobs.finish(); err != nil {
		return err
	}
	return m.pace(ctx)
}

// seekStart positions the iterator on the first entry of the merge's key range.
func (m *merge) seekStart(it iterator.Iterator) bool {
	if m.lower == nil {
		return it.First()
	}
	return it.SeekGE(ikey.Seek(m.lower, ikey.MaxSeq))
}

// discard removes every file that the merge created.
func (m *merge) discard() {
	m.outputs.discard()
	m.blobs.discard(m.outputs.logCleanupError)
}

// processEntry drops one input entry or writes it to the output.
func (m *merge) processEntry(ctx context.Context, key ikey.Key, value []byte) error {
	m.entries++
	m.unpaced += entryCost + len(key.User) + len(value)
	if m.unpaced >= paceBytes {
		m.unpaced = 0
		if err := m.pace(ctx); err != nil {
			return err
		}
	}
	newKey := !m.started || !m.env.Version.Order.Equal(key.User, m.last)
	if m.chain.Len() > 0 {
		var err error
		if newKey {
			err = m.endKey(ctx)
		} else {
			err = m.endChainBefore(ctx, key, value)
		}
		if err != nil {
			return err
		}
		key, value = m.input.Key(), m.input.Value() // see writeChain
	}
	if newKey {
		m.last, m.started = append(m.last[:0], key.User...), true
		if err := m.splitBefore(ctx, key.User, false); err != nil {
			return err
		}
		m.iter.startKey(m.last)
	}
	if m.purger != nil {
		if err := m.purger.prepare(&m.iter, key); err != nil {
			return err
		}
	}
	if key.Kind() == ikey.KindMerge && m.collect(key, value) {
		return nil
	}
	return m.write(ctx, key, value)
}

// write passes an entry of the current key to m.iter, and adds it to the output if it is kept.
func (m *merge) write(ctx context.Context, key ikey.Key, value []byte) error {
	out, outValue, keep, err := m.next(key, value)
	if err != nil {
		return err
	}
	if key.Kind() == ikey.KindBlobIndex && (!keep || out.Kind() != ikey.KindBlobIndex) {
		if err := m.countGarbage(key, value); err != nil {
			return err
		}
	}
	if !keep {
		return nil
	}
	if out, outValue, err = m.placeValue(ctx, out, outValue); err != nil {
		return err
	}
	if err := m.outputs.add(out, outValue); err != nil {
		return err
	}
	if seq, ok := m.iter.cover(out.Seq()); ok {
		m.outputs.noteSurvivor(seq)
	}
	if m.iter.expires {
		m.outputs.noteExpiry(m.iter.expiry)
	}
	return nil
}

// splitBefore finishes the current output at each split key that the splitter returns for user.
func (m *merge) splitBefore(ctx context.Context, user []byte, end bool) error {
	if m.splitter == nil {
		return nil
	}
	for {
		cut, ok := m.splitter.next(user, end, m.outputs.size())
		if !ok {
			return nil
		}
		// The split key may alias the iterator's key, and it must remain valid as the lower bound
		// of the next output.
		cut = append([]byte{}, cut...)
		if err := m.outputs.finish(ctx, m.spans.Truncate(m.env.Version.Order, m.lower, cut)); err != nil {
			return err
		}
		if invariants.Enabled && len(m.outputs.tables) > 0 {
			t := m.outputs.tables[len(m.outputs.tables)-1]
			invariants.Check(rangeOf(t).endsBefore(cut), "compaction output %s extends past its split key %q", t, cut)
		}
		m.lower = cut
	}
}

// countGarbage records that the blobs referenced by an entry have become garbage.
func (m *merge) countGarbage(key ikey.Key, value []byte) error {
	refs, err := blob.References(make([]blob.Index, 0, 1), key.Kind(), value)
	if err != nil {
		return fmt.Errorf("key %q at sequence %d: %w", key.User, key.Seq(), err)
	}
	for _, idx := range refs {
		m.addGarbage(key, idx)
	}
	return nil
}

// addGarbage counts one blob as garbage. Like a blob file's total size, the count includes the
// record's header, key and value.
func (m *merge) addGarbage(key ikey.Key, idx blob.Index) {
	g := m.garbage[idx.File]
	if g == nil {
		g = &blobGarbage{Num: idx.File}
		if ShouldPunchHoles(m.env.blobFile(idx.File)) {
			g.dead = &blob.DeadSet{}
		}
		if m.garbage == nil {
			m.garbage = make(map[uint64]*blobGarbage)
		}
		m.garbage[idx.File] = g
	}
	g.Count++
	g.Bytes += recordBytes(key, idx)
	if g.dead != nil {
		g.dead.Add(len(key.User), idx)
	}
}

// blobFile returns the metadata of blob file num, or nil if env.Version does not contain it.
func (env *Env) blobFile(num uint64) *manifest.Blob {
	return env.Version.Blobs[num]
}
