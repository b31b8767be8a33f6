package register

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestReplacedNodeForgetsAcceptedValue: nodes 1 and 3 have accepted a value, and node 3 is replaced by one that has forgotten it. A
// majority of 2 and 3 would then know nothing of it. So node 3 says nothing of the register until it has copied it.
func TestReplacedNodeForgetsAcceptedValue(t *testing.T) {
	play := func(s *stage, lines ...string) string {
		s.out.Reset()
		for _, line := range lines {
			require.NoError(t, s.do(strings.Fields(line)))
		}
		return s.out.String()
	}
	replaced := func() *stage {
		s := newStage()
		require.Contains(t, play(s, "p1 put a", "p1 to 1 3", "p1 to 1 3"), "OK done {a}")
		s.states[3] = State{}
		return s
	}
	read := []string{"p2 get", "p2 to 2 3", "p2 lost 1"}

	s := replaced()
	require.Contains(t, play(s, read...), "OK done {}", "what would be answered if it counted")

	s = replaced()
	empty := s.states[3]
	for _, kind := range []RequestKind{Query, Prepare} {
		require.False(t, empty.CanAnswer(kind, 2), kind)
	}
	play(s, "copy 1 3", "copy 2 3")
	require.Contains(t, play(s, append(read, "p2 to 2 3", "p2 to 2 3")...), "OK done {a}")
}
