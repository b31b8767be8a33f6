package version

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSupported(t *testing.T) {
	defer func(was string) { ahead = was }(ahead)
	var releases []Window
	for _, ahead = range []string{"", "1", "2"} {
		releases = append(releases, Supported())
		require.Equal(t, Supported(), Parse(Supported().String()))
	}
	v, err := releases[0].Negotiate("n2", releases[1])
	require.NoError(t, err)
	require.EqualValues(t, newest, v)
	v, err = releases[2].Negotiate("n2", releases[1])
	require.NoError(t, err)
	require.EqualValues(t, newest+1, v)
	_, err = releases[0].Negotiate("n2", releases[2])
	require.ErrorIs(t, err, ErrIncompatible)
	_, err = releases[1].From(newest+1).Negotiate("n2", releases[0])
	require.ErrorIs(t, err, ErrIncompatible, "finalizing must exclude the previous release")
}

func TestParseRejects(t *testing.T) {
	for _, s := range []string{"", "x", "12-11", "11-", "-11", "1-2-3", "4294967296"} {
		require.Zero(t, Parse(s), s)
	}
}

func TestCheck(t *testing.T) {
	w := Window{13, 14}
	require.NoError(t, w.Check("d", 13))
	require.NoError(t, w.Check("d", 14))
	require.ErrorContains(t, w.Check("d", 15), "d has version 15, but this release supports only 13-14; run a later release")
	require.ErrorContains(t, Window{14, 15}.Check("d", 13), "first upgrade all nodes to a release that supports 13-14")
	require.ErrorContains(t, w.Check("d", First-1), "d has version 12, which no release can upgrade; run kvctl backup create")
}

func TestCommon(t *testing.T) {
	v, lagging := Common(map[string]Window{"a": {11, 12}, "c": {11, 11}, "b": {11, 11}})
	require.EqualValues(t, 11, v)
	require.Equal(t, []string{"b", "c"}, lagging)
	v, lagging = Common(map[string]Window{"a": {11, 12}, "b": {11, 12}})
	require.EqualValues(t, 12, v)
	require.Empty(t, lagging)
}
