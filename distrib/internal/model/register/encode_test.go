package register

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

func drawBallot(t *rapid.T) Ballot {
	return Ballot{
		Epoch: rapid.Uint64Range(1, 9).Draw(t, "epoch"), Time: distrib.Timestamp(rapid.Uint64().Draw(t, "time")),
		Node: rapid.Uint64().Draw(t, "node"), Incarnation: rapid.Uint64().Draw(t, "incarnation"),
	}
}

func drawIntent(t *rapid.T) Intent {
	number := func(name string) uint64 { return rapid.Uint64().Draw(t, name) }
	return Intent{
		Attempt: distrib.OpID{1, 15: rapid.Byte().Draw(t, "attempt")}, SlotVersion: number("slot version"), Priority: number("priority"),
		Grace: time.Duration(rapid.Int32Min(0).Draw(t, "grace")) * time.Millisecond,
		Time:  distrib.Timestamp(number("intent time")), KeyVersion: number("key version"),
	}
}

// drawState returns the state after a random series of operations.
func drawState(t *rapid.T) (s State) {
	s.Promised = drawBallot(t)
	if rapid.Bool().Draw(t, "only promised") {
		return s
	}
	s.Accepted = s.Promised
	s.Value = emptyValue(ring.Floor{})
	s.Value.Record = eventual(rapid.SampledFrom([]string{"", "a", "ab"}).Draw(t, "before"))
	for i := range rapid.IntRange(0, 12).Draw(t, "operations") {
		o := put(i+1, rapid.StringN(0, 20, -1).Draw(t, "value"))
		o.Checksum = rapid.Uint32().Draw(t, "checksum")
		o.If = Condition(rapid.IntRange(0, int(IfExists)).Draw(t, "condition"))
		if o.If == IfContextDescends {
			o.Context = vclock.Context(s.Value.Record[:len(s.Value.Record)/2])
		}
		if rapid.IntRange(0, 9).Draw(t, "kind") == 0 {
			o.Kind = OpStatus
		}
		s.Value, _, _ = Apply(s.Value, distrib.Timestamp(i)<<32, []Operation{o})
	}
	if rapid.Bool().Draw(t, "held") {
		s.Value.Intent = new(drawIntent(t))
	}
	return s
}

func TestStateRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := drawState(t)
		b := AppendState([]byte("x"), &s)[1:]
		got, err := DecodeState(b)
		require.NoError(t, err)
		require.Equal(t, b, AppendState(nil, &got), "the encoding must be canonical")
		require.Equal(t, s.Promised, got.Promised)
		require.Equal(t, s.Accepted, got.Accepted)
		require.Equal(t, s.Value.History, got.Value.History)
		require.Equal(t, s.Value.Intent, got.Value.Intent)
		require.Equal(t, vclock.Dots(s.Value.Record), vclock.Dots(got.Value.Record))
		for cut := range b {
			_, err = DecodeState(b[:cut])
			require.Error(t, err, "truncated to %d of %d bytes", cut, len(b))
		}
		_, err = DecodeState(append(b, 0))
		require.Error(t, err)
	})
}

func TestDecodeStateErrors(t *testing.T) {
	low, high := Ballot{Epoch: 1, Node: 1, Incarnation: 1}, Ballot{Epoch: 2, Node: 1, Incarnation: 1}
	good := AppendState(nil, &State{Promised: high, Accepted: low})
	for _, c := range []struct {
		b    []byte
		want string
	}{
		{nil, "unexpected end of data"},
		{append([]byte{4}, good[1:]...), "unsupported state version 4: this release reads versions 8 and 9; run the build that wrote this data"},
		{append([]byte{7}, good[1:]...), "unsupported state version 7"},
		{append([]byte{10}, good[1:]...), "unsupported state version 10"},
		{AppendState(nil, &State{Promised: low, Accepted: high}), "promised ballot is lower than accepted ballot"},
		{append(AppendState(nil, &State{Promised: high}), 0), "trailing bytes"},
		{AppendState(nil, &State{Promised: high, Accepted: low, Value: Value{History: make([]HistoryEntry, MaxHistory+1)}}),
			"16385 history entries, the limit is 16384"},
		{AppendState(nil, &State{Promised: high, Accepted: low, Value: Value{Intent: &Intent{Grace: 1000 * time.Hour}}}), "grace period is too long"},
	} {
		_, err := DecodeState(c.b)
		require.ErrorContains(t, err, c.want)
	}
	_, err := DecodeState(good)
	require.NoError(t, err)
}

// Any input that decodes must encode to the same bytes.
func FuzzState(f *testing.F) {
	v, _, _ := Apply(Value{ActorEpoch: actorEpoch, Record: eventual("a")}, 7, []Operation{put(1, "b"), op(9, OpStatus), put(2, "c")})
	f.Add(AppendState(nil, &State{}))
	f.Add(AppendState(nil, &State{Promised: Ballot{2, 3, 4, 5}, Accepted: Ballot{1, 2, 3, 4}, Value: v}))
	v.Intent = &frozenIntent
	f.Add(AppendState(nil, &State{Promised: Ballot{2, 3, 4, 5}, Accepted: Ballot{1, 2, 3, 4}, Value: v}))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := DecodeState(b)
		if err == nil {
			require.Equal(t, b, AppendState(nil, &s))
		}
	})
}

// All fields take part in the comparison of ballots.
func TestBallots(t *testing.T) {
	ascending := []Ballot{{}, {0, 0, 0, 1}, {0, 0, 1, 0}, {0, 1, 0, 0}, {0, 1, 0, 1}, {0, 1, 2, 0}, {0, 2, 0, 0}, {1, 0, 0, 0}}
	for i, a := range ascending {
		for j, b := range ascending {
			require.Equal(t, i < j, a.Compare(b) < 0, "%v %v", a, b)
			require.Equal(t, i == j, a.Compare(b) == 0, "%v %v", a, b)
		}
	}
}
