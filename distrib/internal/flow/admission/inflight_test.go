package admission

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestInflight floods a limit of 120 operations and 48 MiB with some keys in turn.
func TestInflight(t *testing.T) {
	for _, c := range []struct{ keys, bytes, admitted int }{
		{1, 1, 60}, {2, 1, 80}, {5, 1, 100}, {30, 1, 120}, {200, 1, 120}, {1, 12 * mib, 2}, {1, 20 * mib, 2}, {9, 12 * mib, 4}, {2, 50 * mib, 1},
	} {
		l := Inflight{MaxOperations: 120, MaxBytes: 48 * mib}
		var slots []Slot
		for i := range 1000 {
			slot, err := l.Acquire(hotkey.ID(1+i%c.keys), c.bytes, false)
			if err == nil {
				require.Equal(t, i/c.keys, slot.Others)
				slots = append(slots, slot)
			} else if len(slots) == l.MaxOperations {
				require.ErrorContains(t, err, "operations.limit")
			} else if c.keys == 1 {
				require.True(t, err.(*core.OverloadedError).HotKey, "%v", err)
			}
		}
		require.Len(t, slots, c.admitted, "%+v", c)
		drained := l.Close()
		for _, slot := range slots {
			slot.Release()
		}
		<-drained
		require.Empty(t, l.byKey)
		require.Zero(t, l.total)
	}
}

func TestEveryLimitIsDocumented(t *testing.T) {
	source, err := os.ReadFile("overloaded.go")
	require.NoError(t, err)
	page, err := os.ReadFile("../../../../docs/reference/errors.md")
	require.NoError(t, err)
	messages := regexp.MustCompile(`= "([^,:"]+)`).FindAllStringSubmatch(string(source), -1)
	require.NotEmpty(t, messages)
	for _, m := range messages {
		row := "| `" + regexp.MustCompile("%.").ReplaceAllString(m[1], "…")
		require.True(t, strings.Contains(string(page), row), "the table of limits lacks %s", row)
	}
}
