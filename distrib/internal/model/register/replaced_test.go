package register

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Nodes 1 and 3 accept a value, and then node 3 is replaced by an empty node. The majority of nodes
// 2 and 3 would not know the value, so node 3 must not answer for the register until it has copied
// it.
func TestReplacedNodeForgetsAcceptedValue(t *testing.T) {
	play := func(s *scriptEnv, lines ...string) string {
		s.out.Reset()
		for _, line := range lines {
			require.NoError(t, s.do(strings.Fields(line)))
		}
		return s.out.String()
	}
	replaced := func() *scriptEnv {
		s := newScriptEnv()
		require.Contains(t, play(s, "p1 put a", "p1 to 1 3", "p1 to 1 3"), "OK done {a}")
		s.states[3] = State{}
		return s
	}
	read := []string{"p2 get", "p2 to 2 3", "p2 lost 1"}

	s := replaced()
	require.Contains(t, play(s, read...), "OK done {}", "the wrong answer that results if the empty node counts")

	s = replaced()
	empty := s.states[3]
	for _, kind := range []RequestKind{Query, Prepare} {
		require.False(t, empty.CanAnswer(kind, 2), kind)
	}
	play(s, "copy 1 3", "copy 2 3")
	require.Contains(t, play(s, append(read, "p2 to 2 3", "p2 to 2 3")...), "OK done {a}")
}
