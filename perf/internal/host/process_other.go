//go:build !linux

package host

import (
	"io/fs"
	"path/filepath"
)

func readIO() (c IOCounts, ok bool) { return c, false }

// ReadDevice returns zero counters on this system.
func ReadDevice(string) DeviceReads { return DeviceReads{} }

// ResetPeakRSS does nothing on this system.
func ResetPeakRSS() {}

func peakRSS() int64 { return 0 }

// DiskUsage returns the total size of the files under dir.
func DiskUsage(dir string) int64 {
	var total int64
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return nil
		}
		if info, err := d.Info(); err == nil {
			total += info.Size()
		}
		return nil
	})
	return total
}
