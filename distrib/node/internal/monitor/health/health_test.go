package health

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

func TestReadiness(t *testing.T) {
	for _, c := range []struct {
		kind             Kind
		ready, nodeReady bool
		shown            int
	}{
		{Corruption, false, false, 1},
		{DiskFull, false, false, 1},
		{QuorumLost, false, true, 1},
		{MetadataUnavailable, true, true, 1},
		{Rebuilding, true, true, 1},
		{NodeDown, true, true, 0},
		{NamespaceRestoring, true, true, 0},
	} {
		list := []Problem{New(c.kind, "detail"), New(BackupOld, "detail")}
		ready, relevant := Readiness(list, false)
		require.Equal(t, c.ready, ready, c.kind)
		require.Len(t, relevant, c.shown, c.kind)
		ready, _ = Readiness(list, true)
		require.Equal(t, c.nodeReady, ready, c.kind)
	}
}

func TestEncode(t *testing.T) {
	low, damaged := New(DiskLow, "two\nlines"), New(Corruption, "%s", strings.Repeat("é", 100))
	require.Equal(t, []Problem{damaged.On("n1"), low.On("n1")}, Decode("n1", Encode([]Problem{low, damaged}, 1000)))
	for limit := range 300 {
		encoded := Encode([]Problem{low, damaged}, limit)
		require.LessOrEqual(t, len(encoded), limit)
		require.True(t, utf8.ValidString(encoded))
		got := Decode("n1", encoded)
		if limit >= len("2 corruption \n1 disk_low \n") {
			require.Len(t, got, 2)
		} else if limit >= len("2 corruption \n") {
			require.Equal(t, Corruption, got[0].Kind)
		}
	}

	later := Decode("n2", "garbage\n7 on_fire the rack\n")
	require.Equal(t, []Problem{{"on_fire", Critical, "n2", "the rack"}}, later)
	require.Contains(t, later[0].Kind.Remedy(), "later release")
}

// TestDocs checks that the documentation lists every kind with its severity.
func TestDocs(t *testing.T) {
	b, err := os.ReadFile("../../../../../docs/operating/monitoring.md")
	require.NoError(t, err)
	for _, k := range Kinds() {
		row := fmt.Sprintf("\n| `%s` | %s | ", k, k.Severity())
		require.True(t, strings.Contains(string(b), row), "no row starts with %q", row)
	}
}
