package peers

import (
	"os"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/perf/internal/report"
)

// kernelCount holds the kernel's count of the bytes that this process had written when an engine
// was opened. Peers write through the page cache, so only the kernel knows how much reaches the
// device. A partly filled WAL page is written again by the next sync, and a page that is
// overwritten before writeback is written only once.
type kernelCount struct{ start int64 }

func countKernel() kernelCount { return kernelCount{kernelWrites()} }

// addUnattributed appends a row with the given cause that holds the difference between the kernel's
// count and the sum of rows. The difference is negative if pages of recycled or short-lived files
// were overwritten or dropped before writeback. If the file system does not count writes, as with
// tmpfs, addUnattributed returns rows unchanged.
func (k kernelCount) addUnattributed(rows []report.WriteRow, cause string) []report.WriteRow {
	kernel, counted := kernelWrites()-k.start, int64(0)
	for _, r := range rows {
		counted += r.Bytes
	}
	if kernel == counted || kernel < counted/2 {
		return rows
	}
	return append(rows, report.WriteRow{Cause: cause, Level: -1, Reason: report.Unattributed, Bytes: kernel - counted})
}

// kernelWrites returns the bytes that this process has written to storage, or 0 if the kernel does
// not report them.
func kernelWrites() int64 {
	text, _ := os.ReadFile("/proc/self/io")
	n, _ := sysinfo.Field(text, "write_bytes:")
	return n
}
