package report

import (
	"fmt"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/host"
)

// Amplification relates the bytes written to storage to the bytes that the benchmark wrote to the
// engine. It holds both the engine's own write counters and the kernel's.
type Amplification struct {
	UserBytes int64      `json:"user_bytes"` // bytes of keys and values written to the engine
	Rows      []WriteRow `json:"rows"`
	Total     int64      `json:"total"`  // sum of Rows
	Factor    float64    `json:"factor"` // Total / UserBytes
	Kernel    Kernel     `json:"kernel"`
}

// Kernel holds the kernel's count of written bytes and compares it with the engine's.
type Kernel struct {
	Bytes      int64   `json:"write_bytes"`
	Cancelled  int64   `json:"cancelled_write_bytes"` // part of Bytes discarded before writeback
	Factor     float64 `json:"factor"`                // Bytes / UserBytes
	Percent    float64 `json:"difference_percent"`    // excess of Bytes over the engine's total
	Comparable bool    `json:"comparable"`
	Note       string  `json:"note,omitempty"` // the reason if Comparable is false
}

// difference formats Percent for display.
func (k Kernel) difference() string {
	if k.Percent > -0.05 && k.Percent < 0.05 {
		return "0.0 %"
	}
	return fmt.Sprintf("%+.1f %%", k.Percent)
}

const (
	kernelTolerance = 3.0     // percent
	kernelSlack     = 1 << 20 // bytes; allows for page rounding and directory blocks
)

// NewAmplification computes the write amplification of the interval between two readings of the
// process counters. user is the number of user bytes, rows are the engine's write counters for the
// interval, and fs is the file system type.
func NewAmplification(user int64, rows []WriteRow, from, to host.Counters, fs string) Amplification {
	a := Amplification{UserBytes: user, Rows: rows}
	for _, r := range rows {
		a.Total += r.Bytes
	}
	k := &a.Kernel
	k.Bytes = to.IO.Write - from.IO.Write
	k.Cancelled = to.IO.Cancelled - from.IO.Cancelled
	if user > 0 {
		a.Factor = float64(a.Total) / float64(user)
		k.Factor = float64(k.Bytes) / float64(user)
	}
	if a.Total > 0 {
		k.Percent = 100 * float64(k.Bytes-a.Total) / float64(a.Total)
	}
	switch {
	case !to.HasIO || !from.HasIO:
		k.Note = "per-process I/O counters are unavailable"
	case fs == "tmpfs" || fs == "ramfs":
		k.Note = fs + " is memory-backed, so the kernel does not count its writes"
	case len(rows) == 0 && a.Total == 0:
		k.Note = "the engine has no write counters"
	case k.Bytes == 0 && a.Total > kernelSlack:
		k.Note = fs + " does not count writes"
	default:
		k.Comparable = true
	}
	return a
}

// Problem describes a mismatch between the engine's write counters and the kernel's. It returns ""
// if the two are not comparable or differ by at most 3% or 1 MiB. The absolute allowance covers
// page rounding in short runs.
func (a Amplification) Problem() string {
	diff := a.Kernel.Bytes - a.Total
	if !a.Kernel.Comparable || max(diff, -diff) <= kernelSlack ||
		(a.Kernel.Percent <= kernelTolerance && a.Kernel.Percent >= -kernelTolerance) {
		return ""
	}
	return fmt.Sprintf(
		"the engine counted %s written bytes but the kernel counted %s (%+.1f %%, tolerance %.0f %%): the engine misses or double-counts some writes",
		cli.Count(a.Total), cli.Count(a.Kernel.Bytes), a.Kernel.Percent, kernelTolerance)
}

// Unattributed is the Reason of a row that holds the difference between the kernel's count and the
// engine's own counters. Rows that include such a row match the kernel by construction.
const Unattributed = "unattributed"

// unattributed returns the bytes that the engine's own counters do not account for.
func (a Amplification) unattributed() int64 {
	var n int64
	for _, r := range a.Rows {
		if r.Reason == Unattributed {
			n += r.Bytes
		}
	}
	return n
}

// Cause returns the total bytes written for one cause.
func (a Amplification) Cause(cause string) int64 {
	var n int64
	for _, r := range a.Rows {
		if r.Cause == cause {
			n += r.Bytes
		}
	}
	return n
}

// PerUserByte returns bytes / UserBytes, or 0 if there are no user bytes.
func (a Amplification) PerUserByte(bytes int64) float64 {
	if a.UserBytes == 0 {
		return 0
	}
	return float64(bytes) / float64(a.UserBytes)
}
