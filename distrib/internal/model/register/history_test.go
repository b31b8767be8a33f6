package register

import (
	"encoding/binary"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// timedValue applies operations to a value at a time that the test controls.
type timedValue struct {
	Value
	now    distrib.Timestamp
	lastID uint64
}

func newTimedValue() *timedValue { return &timedValue{Value: emptyValue(ring.Floor{}), now: hour} }

func (v *timedValue) sleep(d time.Duration) {
	v.now += distrib.Timestamp(d.Milliseconds()) * core.Millisecond
}

// newPut returns a put that begins now. Its ID belongs to no sequence.
func (v *timedValue) newPut() Operation {
	v.lastID++
	o := Operation{Kind: Put, Since: v.now}
	binary.BigEndian.PutUint64(o.ID[8:], v.lastID)
	return o
}

func (v *timedValue) run(o Operation) Result {
	v.now++
	o.Earliest, o.Latest = v.now.Millis(), v.now.Millis()
	next, results, _ := Apply(v.Value, v.now, ops(o))
	v.Value = next
	return results[0]
}

// putOthers applies n new puts.
func (v *timedValue) putOthers(t *testing.T, n int) {
	for range n {
		require.Equal(t, Done, v.run(v.newPut()).Verdict)
	}
}

// fillHistory fills the history with cancellations that have the given time.
func (v *timedValue) fillHistory(at distrib.Timestamp) {
	for len(v.History) < MaxHistory {
		v.History = append(v.History, HistoryEntry{Op: v.newPut().ID, Time: at})
	}
}

func retryOf(o Operation) Operation {
	o.Retried = true
	return o
}

func statusOf(o Operation) Operation { return Operation{ID: o.ID, Kind: OpStatus, Since: o.Since} }

// A longer history keeps its entries for a shorter time, but for at least HistoryWindow.
func TestHistoryEviction(t *testing.T) {
	for _, c := range []struct {
		age  time.Duration
		want int
	}{
		{HistoryWindow, 3*shortHistory + 1},
		{HistoryWindow + time.Millisecond, shortHistory},
		{shortHistoryAge, shortHistory},
		{shortHistoryAge + time.Millisecond, minHistory},
	} {
		v := newTimedValue()
		v.putOthers(t, 3*shortHistory)
		before := v.History
		v.sleep(c.age)
		v.putOthers(t, 1)
		require.Len(t, v.History, c.want, c.age)
		evicted := len(before) + 1 - c.want
		require.Equal(t, before[evicted:], v.History[:c.want-1])
		if evicted == 0 {
			require.Zero(t, v.EvictedUpTo)
			continue
		}
		require.Equal(t, before[evicted-1].Time, v.EvictedUpTo)
		o := statusOf(v.newPut())
		o.Since = v.EvictedUpTo
		require.Equal(t, HistoryExpired, v.run(o).Verdict)
		o.Since++
		require.Equal(t, Aborted, v.run(o).Verdict, "the write is newer than all evicted entries")
	}
}

// TestAttemptsAndStatus sends attempts and status queries of earlier writes at random times. No
// write may be applied twice, every status must be true, and an ID within HistoryWindow must get a
// definite answer.
func TestAttemptsAndStatus(t *testing.T) {
	type write struct {
		Operation
		version uint64 // 0 unless the write was applied
		aborted bool
	}
	random, v := rand.New(rand.NewPCG(1, 2)), newTimedValue()
	var writes []*write
	verdicts := map[Verdict]int{}
	for range 10_000 {
		v.sleep(time.Duration(random.IntN(20)) * time.Millisecond)
		writes = append(writes, &write{Operation: v.newPut()})
		w := writes[len(writes)-1-random.IntN(min(len(writes), 1<<random.IntN(13)))]
		if random.IntN(10) == 0 {
			w = &write{Operation: v.newPut()}
			w.If = IfAbsent
			writes[len(writes)-1] = w
		}
		o := [...]Operation{w.Operation, retryOf(w.Operation), statusOf(w.Operation)}[random.IntN(3)]
		r := v.run(o)
		verdicts[r.Verdict]++
		switch r.Verdict {
		case Done:
			require.Zero(t, w.version, "the write was applied twice")
			require.False(t, w.aborted, "an aborted write was applied")
			w.version = r.Version
		case AlreadyApplied:
			require.NotZero(t, w.version)
			require.Equal(t, w.version, r.Version)
		case Aborted, Mismatch:
			require.Zero(t, w.version)
			w.aborted = w.aborted || r.Verdict == Aborted || o.Retried
		default:
			require.Equal(t, HistoryExpired, r.Verdict)
			require.Greater(t, v.now.Millis()-w.Since.Millis(), HistoryWindow.Milliseconds())
			require.True(t, o.Kind == OpStatus || r.Outcome == Unknown)
		}
	}
	for _, verdict := range []Verdict{Done, AlreadyApplied, Aborted, Mismatch, HistoryExpired} {
		require.Greater(t, verdicts[verdict], 100, verdict)
	}
}

// A full history refuses every operation that needs an entry, and still answers the others.
func TestFullHistory(t *testing.T) {
	v := newTimedValue()
	first, refused := v.newPut(), v.newPut()
	require.Equal(t, Done, v.run(first).Verdict)
	v.fillHistory(v.now)
	v.sleep(HistoryWindow)
	before, mismatch := v.Value, v.newPut()
	mismatch.If = IfAbsent
	for _, o := range ops(refused, statusOf(refused), retryOf(mismatch)) {
		r := v.run(o)
		require.Equal(t, Failed, r.Outcome)
		require.Equal(t, HistoryFull, r.Verdict)
	}
	require.Equal(t, Mismatch, v.run(mismatch).Verdict)
	require.Equal(t, AlreadyApplied, v.run(retryOf(first)).Verdict)
	require.Equal(t, Done, v.run(get(1)).Verdict)
	require.Equal(t, before, v.Value)
	v.sleep(time.Millisecond)
	v.putOthers(t, 1)
}

// Entries from a clock that was far ahead do not keep the history full.
func TestFullHistoryFromTheFuture(t *testing.T) {
	v := newTimedValue()
	v.fillHistory(9000 * hour)
	v.putOthers(t, 1)
}

// A delayed first attempt is never applied after a retry was rejected, no matter how long ago.
func TestLateFirstAttempt(t *testing.T) {
	v := newTimedValue()
	v.putOthers(t, 1)
	first := v.newPut()
	first.If = IfAbsent
	require.Equal(t, Mismatch, v.run(retryOf(first)).Verdict)
	first.If = Always
	v.putOthers(t, 2*shortHistory)
	require.Equal(t, Aborted, v.run(first).Verdict)
	v.sleep(HistoryWindow + time.Millisecond)
	v.putOthers(t, 1)
	r := v.run(first)
	require.Equal(t, HistoryExpired, r.Verdict)
	require.Equal(t, Unknown, r.Outcome)
}

// The history keeps only the last write of a sequence. Delayed attempts of earlier writes are not
// applied, even after that entry is evicted.
func TestSequence(t *testing.T) {
	v, q := newTimedValue(), core.NewSequence(distrib.OpID{1})
	next := func() Operation { return Operation{ID: q.Next(), Kind: Put, Since: v.now} }
	first, second := next(), next()
	require.Equal(t, Done, v.run(first).Verdict)
	require.Equal(t, Done, v.run(retryOf(second)).Verdict)
	for range 2 * shortHistory {
		require.Equal(t, Done, v.run(next()).Verdict)
	}
	require.Len(t, v.History, 1)
	require.Zero(t, v.EvictedUpTo)
	require.Equal(t, Unknown, v.run(retryOf(first)).Outcome)
	require.Equal(t, HistoryExpired, v.run(statusOf(first)).Verdict)
	v.sleep(shortHistoryAge + time.Millisecond)
	v.putOthers(t, minHistory)
	require.False(t, v.superseded(first.ID))
	require.Equal(t, Unknown, v.run(retryOf(first)).Outcome)
	require.Equal(t, Unknown, v.run(second).Outcome, "the first attempt, which is unaware of the retry")
}

// A retry is not reported as applied once only the record, and no longer the history with its
// version, knows the write.
func TestRetryWithoutVersion(t *testing.T) {
	v := newTimedValue()
	first := v.newPut()
	require.Equal(t, Done, v.run(first).Verdict)
	v.sleep(shortHistoryAge + time.Millisecond)
	for range minHistory {
		require.Equal(t, Aborted, v.run(statusOf(v.newPut())).Verdict)
	}
	require.Equal(t, Unknown, v.run(retryOf(first)).Outcome)
	require.Equal(t, AlreadyApplied, v.run(statusOf(first)).Verdict)
}

// A different write under the ID of an applied one is refused, and is not applied later either.
func TestReusedID(t *testing.T) {
	v := newTimedValue()
	first := v.newPut()
	require.Equal(t, Done, v.run(first).Verdict)
	v.sleep(time.Second)
	other := Operation{ID: first.ID, Kind: Put, Since: v.now, Checksum: 1}
	require.Equal(t, IDReused, v.run(other).Verdict)
	require.Equal(t, IDReused, v.run(retryOf(other)).Verdict)
	require.Equal(t, AlreadyApplied, v.run(retryOf(first)).Verdict)
	require.Equal(t, AlreadyApplied, v.run(statusOf(first)).Verdict)
	require.EqualValues(t, 1, v.Version)

	v.sleep(2 * shortHistoryAge)
	v.putOthers(t, minHistory)
	require.False(t, v.knowsOp(first.ID))
	require.Equal(t, HistoryExpired, v.run(other).Verdict)
}

// The outcome of a preempted proposal is unknown if the new base may have evicted it from its
// history.
func TestEvictedProposal(t *testing.T) {
	p := NewProposer(1, 1, groups[1], BallotTimes{})
	p.Submit(0, put(1, "a"))
	promise := Reply{Kind: Prepare, Ballot: p.ballot, OK: true}
	p.HandleReply(0, 1, &promise)
	p.HandleReply(0, 2, &promise)
	other := Ballot{Epoch: 1, Time: 900, Node: 2, Incarnation: 1}
	refusal := Reply{Kind: Accept, Ballot: p.ballot, Promised: other}
	p.HandleReply(0, 1, &refusal)
	require.NotNil(t, p.HandleReply(0, 2, &refusal).Preempted)
	p.Retry(0)
	promise = Reply{Kind: Prepare, Ballot: p.ballot, OK: true, Accepted: other, Value: Value{EvictedUpTo: 500}}
	p.HandleReply(0, 1, &promise)
	e := p.HandleReply(0, 2, &promise)
	require.Equal(t, []Result{{Op: opID(1), Outcome: Unknown}}, e.Results)
	require.Empty(t, e.Sends, "the write must not be proposed again, and the base is already decided")
}
