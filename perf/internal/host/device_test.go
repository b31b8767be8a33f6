package host

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestProbeSyncLatencyCleansUp(t *testing.T) {
	for _, path := range []string{os.Getenv("PATH"), ""} { // with fio if it is installed, then without
		t.Setenv("PATH", path)
		dir := t.TempDir()
		p, err := ProbeSyncLatency(context.Background(), dir, 20*time.Millisecond)
		require.NoError(t, err)
		require.NotZero(t, p.Longest)
		require.NotZero(t, p.Writes)
		require.Contains(t, []string{"fio", "kvbench"}, p.Tool)
		left, err := os.ReadDir(dir)
		require.NoError(t, err)
		require.Empty(t, left)
		_, err = ProbeSyncLatency(context.Background(), filepath.Join(dir, "absent"), time.Millisecond)
		require.Error(t, err)
	}
}

func TestParseFioReport(t *testing.T) {
	p, err := parseFioReport([]byte(`{"jobs": [{"write": {"total_ios": 7, "lat_ns": {"max": 1000}}, "sync": {"total_ios": 7, "lat_ns": {"max": 30000}}}]}`))
	require.NoError(t, err)
	require.Equal(t, SyncProbe{Tool: "fio", Longest: 31 * time.Microsecond, Writes: 7}, p)
	for _, bad := range []string{`fio: warning`, `{"jobs": []}`, `{"jobs": [{"write": {"total_ios": 0}}]}`} {
		_, err = parseFioReport([]byte(bad))
		require.Error(t, err, bad)
	}
}

func TestShareOfDeviceReads(t *testing.T) {
	before, after := DeviceReads{Requests: 5, Bytes: 4096}, DeviceReads{Requests: 105, Bytes: 101 * 4096}
	require.EqualValues(t, 100, after.Share(before, 100*4096))
	require.EqualValues(t, 25, after.Share(before, 25*4096), "another process read the rest")
	require.EqualValues(t, 100, after.Share(before, 200*4096), "the process also read another device")
	require.Zero(t, after.Share(before, 0))
	require.Zero(t, DeviceReads{}.Share(DeviceReads{}, 4096), "no device")
}
