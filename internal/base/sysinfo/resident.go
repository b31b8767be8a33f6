package sysinfo

import (
	"fmt"
	"os"
)

// ResidentBytes returns the resident set size of a process. It reads proc_pid_statm(5), so it fails
// on systems other than Linux.
func ResidentBytes(pid int) (int64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, err
	}
	var virtual, resident int64
	if _, err := fmt.Sscan(string(b), &virtual, &resident); err != nil {
		return 0, fmt.Errorf("parse process statm: %w", err)
	}
	return resident * int64(os.Getpagesize()), nil
}
