package compaction

import (
	"bytes"
	"slices"
	"sort"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

const (
	// minSubcompactionFiles is the minimum input size of a subcompaction, as a multiple of the
	// target file size. Smaller subcompactions would produce small tables.
	minSubcompactionFiles = 2
	// samplesPerSubcompaction is the approximate number of size samples per subcompaction.
	samplesPerSubcompaction = 32
)

// MaxSubcompactions returns the largest number of subcompactions that is useful for the plan, given
// the size of its inputs. It is at least 1.
func (p *Plan) MaxSubcompactions(o Options) int {
	if p.TrivialMove || p.purge || p.clip != nil || p.backfill != nil || p.DropIfDeleted || p.Output == 0 || p.Reason == reasonSmallFiles {
		return 1
	}
	return int(max(1, p.Bytes()/(minSubcompactionFiles*p.fileBytes(o))))
}

// subcompactionRanges splits the key space into ranges that can be merged concurrently. The ranges
// are in order and cover all user keys without gaps.
func subcompactionRanges(in *inputs) ([]keyRange, error) {
	n := min(in.env.Subcompactions, in.plan.MaxSubcompactions(in.env.fileSizes()))
	if n < 2 {
		return []keyRange{{hiOpen: true}}, nil
	}
	order := in.env.Version.Order
	samples, err := in.sampleSizes(in.plan.Bytes() / int64(n*samplesPerSubcompaction))
	if err != nil {
		return nil, err
	}
	cuts := chooseSplitKeys(order, samples, n, in.plan.grandparents, in.plan.align)
	ranges := make([]keyRange, 0, len(cuts)+1)
	var lo []byte
	for _, cut := range cuts {
		ranges = append(ranges, keyRange{order: order, lo: lo, hi: cut, hiExclusive: true})
		lo = cut
	}
	return append(ranges, keyRange{order: order, lo: lo, hiOpen: true}), nil
}

// sizeSample is a piece of an input table. It has the given size in bytes and ends approximately at
// the user key end.
type sizeSample struct {
	end   []byte
	bytes int64
}

// sampleSizes divides the input tables into samples of about every bytes each, using only their
// index blocks. It skips the tables that are dropped without being read.
func (in *inputs) sampleSizes(every int64) ([]sizeSample, error) {
	var out []sizeSample
	for _, input := range in.plan.Inputs {
		for _, t := range input.Tables {
			if in.skipped.tables[t.Num] {
				continue
			}
			r, release, err := in.env.OpenTable(t)
			if err != nil {
				return nil, err
			}
			err = r.SampleSizes(every, func(end []byte, n int64) { out = append(out, sizeSample{bytes.Clone(end), n}) })
			release()
			if err != nil {
				return nil, err
			}
		}
	}
	return out, nil
}

// tailStart returns the user key at which about the last n bytes of input within keys begin, or nil
// if there are fewer.
func (in *inputs) tailStart(keys keyRange, n int64) ([]byte, error) {
	samples, err := in.sampleSizes(max(1, n/samplesPerSubcompaction))
	slices.SortFunc(samples, func(a, b sizeSample) int { return in.env.Version.Order.Compare(b.end, a.end) })
	for _, s := range samples {
		if n <= 0 {
			return s.end, nil
		}
		if !keys.endsBefore(s.end) {
			n -= s.bytes
		}
	}
	return nil, err
}

// chooseSplitKeys returns up to n-1 ascending user keys that divide the samples into n ranges of
// similar size. It prefers the start of a nearby grandparent, because an output table would end
// there anyway. If alignedOnly is true and there are grandparents, it returns no other keys.
func chooseSplitKeys(order *ikey.Order, samples []sizeSample, n int, grandparents []*manifest.Table, alignedOnly bool) [][]byte {
	if len(samples) == 0 {
		return nil
	}
	slices.SortFunc(samples, func(a, b sizeSample) int { return order.Compare(a.end, b.end) })
	before := make([]int64, len(samples)+1) // total size of the samples before each index
	for i, s := range samples {
		before[i+1] = before[i] + s.bytes
	}
	at := func(user []byte) int64 {
		return before[sort.Search(len(samples), func(i int) bool { return order.Compare(samples[i].end, user) > 0 })]
	}
	part := before[len(samples)] / int64(n)
	near := part / 4
	if alignedOnly {
		near = part / 2
	}
	var cuts [][]byte
	add := func(cut []byte) {
		pos := at(cut)
		fresh := len(cuts) == 0 || order.Compare(cuts[len(cuts)-1], cut) < 0
		// The empty key may be nil, which as a bound would mean "unbounded".
		if fresh && len(cut) > 0 && pos > 0 && pos < before[len(samples)] {
			cuts = append(cuts, cut)
		}
	}
	for i := 1; i < n; i++ {
		want := part * int64(i)
		best, distance := []byte(nil), near+1
		for _, g := range grandparents {
			if d := max(at(g.Smallest.User)-want, want-at(g.Smallest.User)); d < distance {
				best, distance = g.Smallest.User, d
			}
		}
		switch {
		case best != nil:
			add(best)
		case !alignedOnly || len(grandparents) == 0:
			add(samples[sort.Search(len(samples)-1, func(i int) bool { return before[i+1] >= want })].end)
		}
	}
	return cuts
}
