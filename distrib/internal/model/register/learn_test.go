package register

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// An acceptor that has accepted another value, earlier or later, learns the decision from its
// value, and accepts that unless it has promised a higher ballot. Without the value it reports that
// it is lagging.
func TestLearnWithOtherValue(t *testing.T) {
	decided := Ballot{Epoch: 1, Time: 2}
	for _, accepted := range []Ballot{{Epoch: 1, Time: 1}, {Epoch: 1, Time: 3}} {
		s := &State{Promised: accepted, Accepted: accepted, Value: Value{Record: eventual("b")}}
		next, learned, lagging := (&Decision{Ballot: decided}).Learn(s, nil)
		require.Equal(t, *s, next)
		require.Empty(t, learned)
		require.True(t, lagging)

		d := &Decision{Ballot: decided, Value: Value{Record: eventual("a")}}
		next, learned, lagging = d.Learn(s, nil)
		want := *s
		if accepted.Compare(decided) < 0 {
			want = State{Promised: decided.Next(), Accepted: decided, Value: d.Value}
		}
		require.Equal(t, want, next)
		require.Equal(t, eventual("a"), learned)
		require.False(t, lagging)
	}
}
