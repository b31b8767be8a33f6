package sidecar

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

// WriteStats is the content of CAMBIUM-LEDGER. The JSON keys are stored on disk and must not
// change.
type WriteStats struct {
	DBID string `json:"db_id"` // detects a file that was copied from another database
	// Manifest is the manifest's file number when the statistics were saved. Every program that
	// opens the directory for writing, including RocksDB, starts a new manifest.
	Manifest  uint64          `json:"manifest"`
	Closed    bool            `json:"closed"` // the database wrote nothing after this file
	Since     time.Time       `json:"since"`  // when counting started
	Saved     time.Time       `json:"saved"`  // when the file was written
	Gaps      int             `json:"gaps"`   // number of times that writes went uncounted
	UserBytes int64           `json:"user_bytes"`
	Rows      []WriteStatsRow `json:"rows"` // includes the bytes of this file
}

// WriteStatsRow counts the bytes written for one cause. See engine.WriteStatsRow.
type WriteStatsRow struct {
	Cause  string `json:"cause"`
	Level  int    `json:"level"`
	Reason string `json:"reason,omitempty"`
	Bytes  int64  `json:"bytes"`
}

const (
	writeStatsVersion = 1
	writeStatsHeader  = "cambium-ledger %d %08x\n"
	pageSize          = 4096
)

// Encode returns the contents of CAMBIUM-LEDGER. It fails if a time is after the year 9999.
func (c WriteStats) Encode() ([]byte, error) {
	body, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	headerLen := len(fmt.Sprintf(writeStatsHeader, writeStatsVersion, 0))
	pages := (headerLen + len(body) + pageSize - 1) / pageSize
	body = append(body, bytes.Repeat([]byte{' '}, pages*pageSize-headerLen-len(body))...)
	return append(fmt.Appendf(nil, writeStatsHeader, writeStatsVersion, crc32.Checksum(body, castagnoli)), body...), nil
}

// DecodeWriteStats decodes the contents of CAMBIUM-LEDGER. Malformed contents produce a
// corrupt.Error that names path. An unknown version produces an ordinary error.
func DecodeWriteStats(path string, b []byte) (WriteStats, error) {
	var v int
	var sum uint32
	end := bytes.IndexByte(b, '\n') + 1
	if _, err := fmt.Sscanf(string(b[:end]), writeStatsHeader, &v, &sum); err != nil {
		return WriteStats{}, corrupt.Errorf(path, 0, "not a write statistics file: %w", err)
	}
	if v != writeStatsVersion {
		return WriteStats{}, fmt.Errorf("%s has format version %d, want %d", path, v, writeStatsVersion)
	}
	if got := crc32.Checksum(b[end:], castagnoli); got != sum {
		return WriteStats{}, corrupt.Errorf(path, int64(end), "checksum mismatch: crc32c want %08x got %08x", sum, got)
	}
	var c WriteStats
	if err := json.Unmarshal(b[end:], &c); err != nil {
		return WriteStats{}, corrupt.Errorf(path, int64(end), "%w", err)
	}
	lowest := min(int64(c.Gaps), c.UserBytes)
	for i, r := range c.Rows {
		if r.Cause == "ledger" { // the former name
			c.Rows[i].Cause = "stats"
		}
		lowest = min(lowest, r.Bytes, int64(r.Level)+1)
	}
	if lowest < 0 {
		return WriteStats{}, corrupt.Errorf(path, int64(end), "write statistics contain a negative count or an invalid level")
	}
	return c, nil
}
