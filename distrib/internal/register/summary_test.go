package register

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

const oneSecond = 1000 * core.Millisecond

// forgottenWrite returns a record that has overwritten and forgotten an eventual write with the
// given since, and the OpStatus query for that write.
func forgottenWrite(since distrib.Timestamp) (record core.Record, query Operation) {
	for i := range byte(2 * vclock.MaxRecentOps) {
		dot := vclock.Dot{Actor: vclock.Actor{Node: 4, ActorEpoch: 1}, Counter: uint64(i) + 1}
		record = core.Record{{Dot: dot, Op: distrib.OpID{100, i}, Since: uint64(since), Past: vclock.Context(record)}}
	}
	return record, Operation{Kind: OpStatus, ID: distrib.OpID{100, 0}, Since: since}
}

// Owners acknowledge eventual writes while the first Prepare is in flight. The summary must cover
// those writes, although they began after the ballot's time.
func TestSummaryCoversWritesDuringPrepare(t *testing.T) {
	record, query := forgottenWrite(hour + 4*oneSecond)
	p, now := NewProposer(1, 1, groups[1], 0), hour+5*oneSecond
	e := p.Submit(hour, put(1, "a"))
	require.Equal(t, Prepare, e.Sends[0].Request.Kind)
	e = answerAll(p, now, e, Reply{OK: true, Data: record})
	_, results, _ := Apply(e.Sends[0].Request.Value, now, []Operation{query})
	require.Equal(t, HistoryExpired.String(), results[0].Verdict.String())
}

// Nodes accept an eventual write whose since is up to two seconds ahead of the cluster's time.
func TestSummaryCoversSinceAhead(t *testing.T) {
	record, query := forgottenWrite(hour + 2*oneSecond)
	_, results, _ := Apply(Promote(ring.Floor{}, Ballot{Time: hour}, record), hour, []Operation{query})
	require.Equal(t, HistoryExpired.String(), results[0].Verdict.String())
}

// A summary keeps the time of a clock that was far ahead. Updating the summary after the clock has
// been corrected must not evict recent entries.
func TestFutureSummaryEvictsNothing(t *testing.T) {
	record, _ := forgottenWrite(2 * hour)
	v := Promote(ring.Floor{}, Ballot{Time: 2 * hour}, record)
	v.History = v.History[:1] // only the summary
	for i := range byte(2 * minHistory) {
		batch := []distrib.Sibling{{Op: distrib.OpID{101, i}, Since: uint64(hour)}}
		o := Operation{Kind: Put, ID: distrib.OpID{102, i}, Since: hour, Context: vclock.WithUnstored(vclock.CausalContext{}, batch)}
		v, _, _ = Apply(v, hour, []Operation{o})
	}
	require.Zero(t, v.EvictedUpTo)
}
