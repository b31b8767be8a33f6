package host

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
)

// readIO returns the I/O counters of this process, or false if the kernel does not provide them.
func readIO() (c IOCounts, ok bool) {
	b, err := os.ReadFile("/proc/self/io")
	if err != nil {
		return c, false
	}
	read, ok1 := sysinfo.Field(b, "read_bytes:")
	write, ok2 := sysinfo.Field(b, "write_bytes:")
	cancelled, ok3 := sysinfo.Field(b, "cancelled_write_bytes:")
	return IOCounts{Read: read, Write: write, Cancelled: cancelled}, ok1 && ok2 && ok3
}

// ReadDevice returns the read counters of the block device that holds dir. They are zero if the
// file system has no such device, as with tmpfs, overlayfs and Btrfs.
func ReadDevice(dir string) DeviceReads {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil {
		return DeviceReads{}
	}
	dev := uint64(st.Dev)
	text, _ := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(dev), unix.Minor(dev)))
	var requests, merges, sectors int64
	if _, err := fmt.Sscan(string(text), &requests, &merges, &sectors); err != nil {
		return DeviceReads{}
	}
	return DeviceReads{Requests: requests, Bytes: sectors * 512}
}

// ResetPeakRSS resets the peak resident set size. If the kernel does not permit that, later
// readings report the peak since the process started.
func ResetPeakRSS() {
	_ = os.WriteFile("/proc/self/clear_refs", []byte("5"), 0)
}

// peakRSS returns the peak resident set size since ResetPeakRSS, or 0 if it is unknown.
func peakRSS() int64 {
	b, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}
	kib, _ := sysinfo.Field(b, "VmHWM:")
	return kib << 10
}
