package compaction

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/memtable"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// Survey finds the garbage in the tables of one column family. It samples a table once, as soon as
// the table may have garbage. From then on, it looks for the sampled keys only among the writes
// since its last visit, and Bloom filters answer most of those lookups.
//
// The zero value is ready for use. A Survey is not safe for concurrent use.
type Survey struct {
	tables map[uint64]*surveyedTable
	visits uint64
}

type surveyedTable struct {
	samples   []sample // nil until the table may have garbage
	lastVisit uint64
	lastSeq   uint64 // SurveyEnv.VisibleSeq at that visit
}

// SurveyEnv adds the state that decides which entries are garbage to an Env.
type SurveyEnv struct {
	*Env
	// Memtables and Env.Version together hold all writes up to VisibleSeq.
	Memtables   []*memtable.Memtable
	VisibleSeq  uint64
	FlushedSeq  uint64 // no memtable holds a sequence number up to this one
	RecentSeq   uint64 // writes from this sequence number on may be younger than GarbageAge
	HeavyWrites bool   // writes will make the policy compact within GarbageAge
	// RangeDels returns the range tombstones of a table, truncated to its bounds.
	RangeDels func(*manifest.Table) (*rangedel.Set, error)
	// Budget limits the work of Update, which subtracts from it. A lookup in memory costs 1.
	Budget int
	// Seed, if not 0, is for a survey that ends before it has visited all tables. Update then
	// visits them in a random order, and Garbage extrapolates from the visited ones.
	Seed uint64
}

// readCost is the cost of a disk read, in the units of SurveyEnv.Budget.
const readCost = 16

// sampleIterOptions are for an iterator that reads only a few entries.
var sampleIterOptions = sstable.IterOptions{Compaction: true, Readahead: 4 << 10}

// maxOperandSteps limits the merge operands of one key that a lookup steps over in a table.
const maxOperandSteps = 64

// Update visits the tables, starting with those that it has not seen for the longest time, until
// the budget is spent. It continues after an error, and returns the first one.
func (s *Survey) Update(ctx context.Context, env *SurveyEnv) (err error) {
	type visit struct {
		level, index int
		*surveyedTable
	}
	var visits []visit
	var total int64
	live := make(map[uint64]*surveyedTable, len(s.tables))
	for level, tables := range env.Version.Levels {
		total += totalBytes(tables)
		for i, t := range tables {
			if env.Damage.has(t) || !t.Stats.Known {
				continue
			}
			live[t.Num] = s.tables[t.Num]
			if live[t.Num] == nil { // it waits its turn, or short-lived tables would use up the budget
				live[t.Num] = &surveyedTable{lastVisit: s.visits + 1}
			}
			if env.rangeDeletedSince(t, live[t.Num].lastSeq) {
				live[t.Num].lastVisit = 0
			}
			visits = append(visits, visit{level, i, live[t.Num]})
		}
	}
	s.tables = live
	if env.Seed == 0 {
		slices.SortStableFunc(visits, func(a, b visit) int { return b.level - a.level })
	} else {
		rand.New(rand.NewPCG(env.Seed, 0)).Shuffle(len(visits), func(i, j int) { visits[i], visits[j] = visits[j], visits[i] })
	}
	slices.SortStableFunc(visits, func(a, b visit) int { return cmp.Compare(a.lastVisit, b.lastVisit) })
	s.visits++
	for _, v := range visits {
		if env.Budget <= 0 || ctx.Err() != nil {
			break
		}
		s.visits++
		v.lastVisit = s.visits
		v.lastSeq = env.VisibleSeq
		err = cmp.Or(err, v.update(env, v.level, v.index, total))
	}
	return cmp.Or(err, ctx.Err())
}

// rangeDeletedSince reports whether a memtable's range tombstone after seq covers the start of t.
// Such a table is probably garbage, so its visit does not wait.
func (env *SurveyEnv) rangeDeletedSince(t *manifest.Table, seq uint64) bool {
	return slices.ContainsFunc(env.Memtables, func(m *memtable.Memtable) bool {
		newest, _ := m.RangeDels().Cover(t.Smallest.User, env.VisibleSeq)
		return newest > seq
	})
}

// HeapBytes returns the memory that the samples take.
func (s *Survey) HeapBytes() (n int64) {
	for _, t := range s.tables {
		for i := range t.samples {
			n += t.samples[i].heapBytes()
		}
	}
	return n
}

// update checks the samples of table i in level. total is the size of all tables.
func (st *surveyedTable) update(env *SurveyEnv, level, i int, total int64) error {
	t := env.Version.Levels[level][i]
	if env.allExpired(t) {
		return nil
	}
	var newer []*manifest.Table
	for _, in := range newerTables(env.Version, level, i, rangeOf(t)) {
		newer = append(newer, in.Tables...)
	}
	newer = slices.DeleteFunc(newer, env.Damage.has)
	var memtables []*memtable.Memtable
	for _, m := range env.Memtables {
		if memtableOverlaps(m, rangeOf(t)) {
			memtables = append(memtables, m)
		}
	}
	if st.samples == nil && (len(newer)+len(memtables) > 0 || env.mayShrink(t)) {
		samples, err := env.sampleTable(t, sampleCount(t, total))
		if err != nil {
			return err
		}
		st.samples = samples
	}
	// RocksDB does not count the old versions that it keeps for snapshots.
	if t.Stats.Hidden+t.Stats.RangeDeletes > 0 || (level == bottom && !t.Stats.Compacted) {
		newer = append(newer, t)
	}
	for _, other := range newer {
		if err := env.checkTable(st.samples, other); err != nil {
			return err
		}
	}
	for i := range st.samples {
		s := &st.samples[i]
		env.checkMemtables(s, memtables)
		s.replaced = s.replaced && s.hiddenBy > t.LargestSeq // otherwise a compaction has already passed it
	}
	return nil
}

// allExpired reports whether the statistics of t prove that all its entries have expired.
func (env *SurveyEnv) allExpired(t *manifest.Table) bool {
	return t.Stats.Deletes == 0 && hasNoLiveEntries(t, env.NowMillis)
}

// mayShrink reports whether a compaction could shrink t even if no other entry hides one of t's.
func (env *SurveyEnv) mayShrink(t *manifest.Table) bool {
	s := t.Stats
	return s.Deletes+s.RangeDeletes+s.Hidden > 0 || (s.Expiring > 0 && s.MinExpiry <= env.NowMillis) || (!s.Compacted && t.SmallestSeq < env.RecentSeq)
}

func memtableOverlaps(m *memtable.Memtable, keys keyRange) bool {
	if m.RangeDels().FindInRange(keys.lo, keys.endsBefore, 0, ikey.MaxSeq) != nil {
		return true
	}
	it := m.NewIterator()
	defer it.Close()
	return it.SeekGE(ikey.Seek(keys.lo, ikey.MaxSeq)) && !keys.endsBefore(it.Key().User)
}

// sampleTable returns n samples of the bytes of t, and further ones of its values in blob files.
func (env *SurveyEnv) sampleTable(t *manifest.Table, n int) ([]sample, error) {
	r, release, err := env.OpenTable(t)
	if err != nil {
		return nil, err
	}
	defer release()
	env.Budget -= n * readCost
	samples, err := sampleEntries(env.Env, t, r, n)
	if err != nil || t.OldestBlob == 0 {
		return samples, err
	}
	blobs, ok := decodeBlobSampler(r.Properties().User[propertyBlobSamples])
	if !ok { // release 0.2.0 or RocksDB wrote the table
		env.Budget -= int(t.Stats.Entries)
		err = scanBlobRefs(env.Env, t, func(key ikey.Key, ref manifest.BlobRef) { blobs.add(key, int64(ref.Bytes)) })
	}
	return slices.Concat(samples, blobs.result(int64(t.Size)/int64(n))), err
}

// unchecked reports whether an entry that has not been checked yet may hide s. That entry must not
// be newer than limit, the oldest snapshot that sees s, so a sample that is hidden stays hidden.
func (env *SurveyEnv) unchecked(s *sample) (limit uint64, ok bool) {
	s.checked = max(s.checked, s.key.Seq())
	limit = min(env.VisibleSeq, stripeEnd(env.Snapshots, stripeOf(env.Snapshots, s.key.Seq())))
	return limit, s.hiddenBy == 0 && limit > s.checked
}

// checkMemtables looks for an entry that hides s, after checkTable has searched the tables.
func (env *SurveyEnv) checkMemtables(s *sample, memtables []*memtable.Memtable) {
	limit, ok := env.unchecked(s)
	if !ok {
		return
	}
	for _, m := range memtables {
		env.Budget--
		if trailer, _, ok := m.Get(s.key.User, limit); ok && trailer.Seq() > s.checked {
			_ = s.findNewer(env.Version.Order, m.NewIterator(), limit, -1) // a memtable cannot fail
		}
		s.findRangeDel(m.RangeDels(), limit)
	}
	s.unflushed = s.hiddenBy > 0
	s.checked = limit
}

// checkTable looks in t for the entries that hide samples. It opens t only once, because a table
// with many range tombstones is slow to open, and may not stay in the table cache.
func (env *SurveyEnv) checkTable(samples []sample, t *manifest.Table) error {
	var r *sstable.Reader
	var tombstones *rangedel.Set
	for i := range samples {
		s := &samples[i]
		limit, ok := env.unchecked(s)
		if !ok || t.LargestSeq <= s.checked || t.SmallestSeq > limit || !t.Contains(s.key.User) {
			continue
		}
		if r == nil {
			opened, release, err := env.OpenTable(t)
			if err != nil {
				return err
			}
			defer release()
			r = opened
			if tombstones, err = env.RangeDels(t); err != nil {
				return err
			}
		}
		if err := env.lookUp(s, t.Order, r, tombstones, limit); err != nil {
			return err
		}
	}
	return nil
}

// lookUp records an entry of one table, up to sequence number limit, that hides s.
func (env *SurveyEnv) lookUp(s *sample, order *ikey.Order, r *sstable.Reader, tombstones *rangedel.Set, limit uint64) error {
	env.Budget--
	s.findRangeDel(tombstones, limit)
	if s.hiddenBy > 0 {
		return nil
	}
	if may, err := r.MayContain(s.key.User); !may || err != nil {
		return err
	}
	env.Budget -= readCost
	return s.findNewer(order, r.NewIterator(sampleIterOptions), limit, maxOperandSteps)
}

// findRangeDel records a range tombstone up to sequence number limit that hides s, if there is one.
func (s *sample) findRangeDel(tombstones *rangedel.Set, limit uint64) {
	if seq, ok := tombstones.Cover(s.key.User, limit); ok && seq > s.checked {
		s.hiddenBy = seq
	}
}

// findNewer is like findRangeDel for the entries of it, which it closes. It gives up after steps
// merge operands, unless steps is negative.
func (s *sample) findNewer(order *ikey.Order, it iterator.Iterator, limit uint64, steps int) error {
	defer it.Close()
	for ok := it.SeekGE(ikey.Seek(s.key.User, limit)); ok && steps != 0; ok = it.Next() {
		key := it.Key()
		if key.Seq() <= s.checked || !order.Equal(key.User, s.key.User) {
			break
		}
		if key.Kind() != ikey.KindMerge {
			size := int64(key.Len() + len(it.Value()))
			if key.Kind() == ikey.KindBlobIndex {
				index, _ := blob.DecodeIndex(it.Value()) // a read of the key reports an invalid index
				size += int64(index.Size)
			}
			s.hiddenBy = key.Seq()
			s.replaced = !isTombstone(key) && 2*size >= s.size
			break
		}
		steps--
	}
	return it.Err()
}

func isTombstone(key ikey.Key) bool {
	return key.Kind() == ikey.KindDelete || key.Kind() == ikey.KindSingleDelete
}
