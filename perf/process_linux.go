package perf

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/internal/sysinfo"
)

// readIO returns the kernel's counts for this process; ok is false where it does not count.
func readIO() (c ioCounts, ok bool) {
	b, err := os.ReadFile("/proc/self/io")
	if err != nil {
		return c, false
	}
	read, ok1 := sysinfo.Field(b, "read_bytes:")
	write, ok2 := sysinfo.Field(b, "write_bytes:")
	cancelled, ok3 := sysinfo.Field(b, "cancelled_write_bytes:")
	return ioCounts{read: read, write: write, cancelled: cancelled}, ok1 && ok2 && ok3
}

// resetPeakRSS makes peakRSS start anew; where that is not allowed it keeps the process's peak.
func resetPeakRSS() {
	_ = os.WriteFile("/proc/self/clear_refs", []byte("5"), 0)
}

// peakRSS is the most memory that was resident since resetPeakRSS; 0 if unknown.
func peakRSS() int64 {
	b, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}
	kib, _ := sysinfo.Field(b, "VmHWM:")
	return kib << 10
}

// cpuTime is the CPU time that the process has used in user and system mode.
func cpuTime() time.Duration {
	var ru unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &ru) != nil {
		return 0
	}
	return time.Duration(ru.Utime.Nano() + ru.Stime.Nano())
}

// diskUsage is the space that the device gives to the files under dir. Files that vanish
// meanwhile count nothing.
func diskUsage(dir string) int64 {
	var total int64
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return nil
		}
		if info, err := d.Info(); err == nil {
			if st, ok := info.Sys().(*syscall.Stat_t); ok {
				total += st.Blocks * 512
			}
		}
		return nil
	})
	return total
}

// Abandoned reports whether f is a pipe that nobody reads any more.
func Abandoned(f *os.File) bool {
	fds := []unix.PollFd{{Fd: int32(f.Fd())}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n > 0 && fds[0].Revents&unix.POLLERR != 0
}
