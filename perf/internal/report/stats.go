package report

import (
	"time"
)

// WriteRow counts the bytes written for one cause.
type WriteRow struct {
	Cause  string `json:"cause"`            // "wal", "flush", "ingest", "compaction", "blob", "manifest"
	Level  int    `json:"level"`            // output level, or -1 if not applicable
	Reason string `json:"reason,omitempty"` // compaction reason, such as "l0files" or "size"
	Bytes  int64  `json:"bytes"`
}

// LevelStats describes one level of an LSM tree.
type LevelStats struct {
	Level  int   `json:"level"`
	Tables int   `json:"tables"`
	Bytes  int64 `json:"bytes"`
	Runs   int   `json:"runs"` // sorted runs that a get may have to search
}

// StallStats summarizes write stalls.
type StallStats struct {
	Count        int64                    `json:"count"`
	Total        time.Duration            `json:"total_ns"`
	Longest      time.Duration            `json:"longest_ns"` // since the engine was opened
	LongestCause string                   `json:"longest_cause,omitempty"`
	ByCause      map[string]time.Duration `json:"by_cause_ns,omitempty"`
}

// ReadStats counts the work that reads performed.
type ReadStats struct {
	Gets                 int64 `json:"gets"`
	TablesProbed         int64 `json:"tables_probed"` // tables whose filter or index a get consulted
	FilterChecks         int64 `json:"filter_checks"`
	FilterNegatives      int64 `json:"filter_negatives"`
	FilterFalsePositives int64 `json:"filter_false_positives"`
	BlockReads           int64 `json:"block_reads"` // blocks read from files, or from the page cache
	BlockBytes           int64 `json:"block_bytes"`
	CacheHits            int64 `json:"cache_hits"`
	CacheMisses          int64 `json:"cache_misses"`
}
