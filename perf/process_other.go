//go:build !linux

package perf

import (
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

func readIO() (c ioCounts, ok bool) { return c, false }

func resetPeakRSS() {}

func peakRSS() int64 { return 0 }

func cpuTime() time.Duration { return 0 }

func diskUsage(dir string) int64 {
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

// Abandoned reports whether f is a pipe that nobody reads any more, as far as the system tells: it may be.
func Abandoned(*os.File) bool { return true }
