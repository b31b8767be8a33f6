package sidecar

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

var exampleWriteStats = WriteStats{
	DBID: "8f3a11c2-0000-4000-8000-000000000001", Manifest: 7, Closed: true,
	Since: time.UnixMilli(1_700_000_000_123).UTC(), Saved: time.UnixMilli(1_700_000_001_000).UTC(), Gaps: 2, UserBytes: 1000,
	Rows: []WriteStatsRow{{"wal", -1, "", 1200}, {"compaction", 6, "l0files", 4096}},
}

func TestWriteStatsRoundTrip(t *testing.T) {
	b, err := exampleWriteStats.Encode()
	require.NoError(t, err)
	require.Len(t, b, 4096)
	c, err := DecodeWriteStats("f", b)
	require.NoError(t, err)
	require.Equal(t, exampleWriteStats, c)

	many := exampleWriteStats
	for level := range 200 {
		many.Rows = append(many.Rows, WriteStatsRow{"compaction", level, "size", math.MaxInt64})
	}
	b, err = many.Encode()
	require.NoError(t, err)
	require.Zero(t, len(b)%4096)
	require.Greater(t, len(b), 8192)
	c, err = DecodeWriteStats("f", b)
	require.NoError(t, err)
	require.Equal(t, many, c)
}

// TestWriteStatsCorruption checks that decoding detects every flipped byte and every truncation.
func TestWriteStatsCorruption(t *testing.T) {
	b, err := exampleWriteStats.Encode()
	require.NoError(t, err)
	for i := range b {
		bad := bytes.Clone(b)
		bad[i] ^= 1
		_, err := DecodeWriteStats("f", bad)
		require.Error(t, err, "byte %d", i)
		_, err = DecodeWriteStats("f", b[:i])
		require.Error(t, err, "truncated to %d bytes", i)
	}
}

// writeStatsFile returns a file with version v, the given body and a valid checksum.
func writeStatsFile(v int, body string) []byte {
	return fmt.Appendf(nil, "cambium-ledger %d %08x\n%s", v, crc32.Checksum([]byte(body), castagnoli), body)
}

func TestWriteStatsInvalid(t *testing.T) {
	for _, b := range [][]byte{
		nil, []byte("\n"), []byte("000007.sst\n"), writeStatsFile(1, ""), writeStatsFile(1, "{"),
		writeStatsFile(1, `{"gaps":-1}`), writeStatsFile(1, `{"user_bytes":-1}`),
		writeStatsFile(1, `{"rows":[{"bytes":-1}]}`), writeStatsFile(1, `{"rows":[{"level":-2}]}`), writeStatsFile(1, `{"since":"yesterday"}`),
	} {
		_, err := DecodeWriteStats("db/CAMBIUM-LEDGER", b)
		ce, ok := corrupt.As(err)
		require.True(t, ok, "%q: %v", b, err)
		require.Equal(t, "db/CAMBIUM-LEDGER", ce.File)
	}
	_, err := DecodeWriteStats("f", writeStatsFile(2, "a future format"))
	require.ErrorContains(t, err, "f has format version 2, want 1")
	_, err = WriteStats{Since: time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC)}.Encode()
	require.Error(t, err)
	c, err := DecodeWriteStats("f", writeStatsFile(1, `{"unknown_field":1}`+strings.Repeat(" ", 3)))
	require.NoError(t, err)
	require.Equal(t, WriteStats{}, c)
}
