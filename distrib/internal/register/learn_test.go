package register

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// An acceptor that has accepted another value, earlier or later, learns the decision from its
// record. Without that record it reports that it is lagging.
func TestLearnWithOtherValue(t *testing.T) {
	decided := Ballot{Epoch: 1, Time: 2}
	for _, accepted := range []Ballot{{Epoch: 1, Time: 1}, {Epoch: 1, Time: 3}} {
		s := &State{Promised: accepted, Accepted: accepted, Value: Value{Record: eventual("b")}}
		learned, lagging := (&Decision{Ballot: decided}).Learn(s, nil)
		require.Empty(t, learned)
		require.True(t, lagging)

		learned, lagging = (&Decision{Ballot: decided, Record: eventual("a")}).Learn(s, nil)
		require.Equal(t, eventual("a"), learned)
		require.False(t, lagging)
	}
}
