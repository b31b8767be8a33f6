package check

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

func TestCounter(t *testing.T) {
	op := func(name string) distrib.OpID { return opIDs([]string{name})[0] }
	swap := func(name string, found, call, end int64, o Outcome) CounterStep {
		return CounterStep{op(name), found, call, end, o}
	}
	read := func(found, call, end int64) CounterStep { return CounterStep{distrib.OpID{}, found, call, end, OK} }
	for name, c := range map[string]struct {
		steps []CounterStep
		end   int64
		want  []string
	}{
		"valid":                {[]CounterStep{swap("a", 0, 1, 4, OK), swap("b", 1, 2, 5, OK), read(1, 3, 6), read(2, 6, 7)}, 2, nil},
		"unknown applied":      {[]CounterStep{swap("a", 0, 1, 2, Unknown), swap("b", 1, 3, 4, OK)}, 2, nil},
		"unknown not applied":  {[]CounterStep{swap("a", 0, 1, 2, Unknown), swap("b", 0, 3, 4, OK)}, 1, nil},
		"a lost update":        {[]CounterStep{swap("a", 0, 1, 4, OK), swap("b", 0, 2, 5, OK)}, 1, []string{"lost update"}},
		"final value too low":  {[]CounterStep{swap("a", 0, 1, 2, OK), swap("b", 1, 3, 4, OK)}, 1, []string{"lost: the write incremented the value 1"}},
		"final value too high": {[]CounterStep{swap("a", 0, 1, 2, OK)}, 2, []string{"no operation incremented the value 1"}},
		"failed but applied":   {[]CounterStep{swap("a", 0, 1, 2, Failed)}, 1, []string{"no operation incremented the value 0"}},
		"a stale read":         {[]CounterStep{swap("a", 0, 1, 2, OK), read(0, 3, 4)}, 1, []string{"stale: the operation found 0"}},
		"read from the future": {[]CounterStep{read(1, 1, 2), swap("a", 0, 3, 4, OK)}, 1, []string{"stale: the operation found 0"}},
		"concurrent reads":     {[]CounterStep{swap("a", 0, 1, 9, OK), read(1, 2, 3), read(1, 4, 5), read(0, 1, 9)}, 1, nil},
	} {
		got := Counter("k", c.steps, c.end)
		require.Len(t, got, len(c.want), "%s: %v", name, got)
		for i := range got {
			require.Contains(t, got[i].Message, c.want[i], name)
		}
	}
}
