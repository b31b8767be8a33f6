package antientropy

import (
	"context"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// readMerged returns the merge of the nodes' records for key. The result is empty if a record is
// withheld, and may be empty if the nodes agree by now. The arguments are those of repairKey.
//
// Usually some nodes have only missed writes, so another node has the merged record already.
// readMerged finds that node from the versions, and reads no value from the others.
func (x *exchange) readMerged(ctx context.Context, key []byte, dots [][]vclock.Dot, maxBytes int) (all core.Record, withheld int, err error) {
	whole := core.ReadRequest{Key: key, AllowIncomplete: true, MaxBytes: maxBytes}
	holders := distinctHolders(dots)
	if len(holders) > 1 {
		versions, _, err := x.readFrom(ctx, holders, core.ReadRequest{Key: key, AllowIncomplete: true, OmitValues: true})
		if err != nil {
			return nil, 0, err
		}
		for _, i := range holders { // a hint or another repair may have delivered the write
			dots[i] = vclock.Dots(versions[i])
		}
		if !x.differs(dots) {
			return nil, 0, nil
		}
		merged := vclock.Merge(versions...)
		isComplete := func(r core.Record) bool {
			return vclock.SameVersions(r, merged) || mutants.Enabled(mutants.RepairFromAnyReplica)
		}
		if i := slices.IndexFunc(versions, isComplete); i >= 0 {
			records, withheld, err := x.readFrom(ctx, []int{i}, whole)
			if err != nil || withheld > 0 || isComplete(records[i]) { // otherwise the record has changed
				return records[i], withheld, err
			}
		}
	}
	records, withheld, err := x.readFrom(ctx, holders, whole)
	if err != nil || withheld > 0 {
		return nil, withheld, err
	}
	return vclock.Merge(records...), 0, nil // in one step, so that all nodes get the same result
}

// distinctHolders returns the index of the first node with each non-empty set of versions.
func distinctHolders(dots [][]vclock.Dot) (holders []int) {
	for i, own := range dots {
		if len(own) > 0 && !slices.ContainsFunc(dots[:i], func(d []vclock.Dot) bool { return slices.Equal(d, own) }) {
			holders = append(holders, i)
		}
	}
	return holders
}

// readFrom sends q to the nodes with the given indexes. records has an element for every node, even
// after an error. withheld is the size of the largest record that a node has withheld.
func (x *exchange) readFrom(ctx context.Context, indexes []int, q core.ReadRequest) (records []core.Record, withheld int, err error) {
	records = make([]core.Record, len(x.nodes))
	sizes := make([]int, len(x.nodes))
	err = x.forEachNode(ctx, func(ctx context.Context, i int, node uint64) error {
		if !slices.Contains(indexes, i) {
			return nil
		}
		reply, err := x.t.Read(ctx, node, new(q))
		if err == nil {
			records[i] = reply.Record
			sizes[i] = reply.Withheld
		}
		return err
	})
	return records, slices.Max(sizes), err
}
