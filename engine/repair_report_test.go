package engine

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestJoinNeighbors(t *testing.T) {
	in := func(file, start, end string) LostRange {
		l := LostRange{Start: []byte(start), File: file}
		if end != "" {
			l.End = []byte(end)
		}
		return l
	}
	got := joinNeighbors([]LostRange{
		in("1", "e", "f"), in("2", "b", "c"), in("1", "a", "b"), in("1", "c", "d"), in("2", "a", "z"),
		in("3", "a", ""), in("3", "b", "c"), in("4", "a", "b"), in("4", "c", ""),
	})
	want := []LostRange{in("1", "a", "d"), in("1", "e", "f"), in("2", "a", "z"), in("3", "a", ""), in("4", "a", "")}
	require.Equal(t, want, got)
}
