package host

import (
	"errors"
	"fmt"
	"os"
	"sort"
	"strings"
	"time"

	"github.com/ncw/directio"
	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/internal/cli"
)

func kernelRelease() string {
	var u unix.Utsname
	if unix.Uname(&u) != nil {
		return "unknown"
	}
	return unix.ByteSliceToString(u.Release[:])
}

func clockSource() string {
	b, _ := os.ReadFile("/sys/devices/system/clocksource/clocksource0/current_clocksource")
	return strings.TrimSpace(string(b))
}

func openFileLimit() (int64, bool) {
	var r unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &r) != nil {
		return 0, false
	}
	return int64(min(r.Cur, 1<<62)), true
}

const (
	probeBytes = 1 << 20
	probeSyncs = 50
)

// checkDevice writes a 1 MiB file at path. It checks that direct I/O and preallocation work, and
// measures the latency of a 4 KiB write followed by fdatasync.
func checkDevice(path string) []Check {
	direct := Check{Name: "direct I/O", Status: "ok", Value: "works"}
	page := directio.AlignedBlock(directio.BlockSize)
	f, err := directio.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err == nil {
		if _, err = f.WriteAt(page, 0); err != nil {
			f.Close()
			os.Remove(path)
		}
	}
	if err != nil {
		direct = Check{
			Name: "direct I/O", Status: "warn", Value: "not supported: " + err.Error(),
			Advice: "choose a --dir on ext4, xfs or btrfs: here engines fall back to the page cache, which makes memory limits less effective",
		}
		if f, err = os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
			return []Check{direct, {Name: "writable", Status: "fail", Value: err.Error()}}
		}
	}
	defer f.Close()

	alloc := Check{Name: "preallocation", Status: "ok", Value: "fallocate works"}
	if err := unix.Fallocate(int(f.Fd()), 0, 0, probeBytes); err != nil {
		alloc.Status, alloc.Value = "warn", "fallocate: "+err.Error()
		alloc.Advice = "use a file system with fallocate: without it, every WAL sync also writes the file size"
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
			alloc.Status, alloc.Advice = "fail", "free some space"
		}
	}
	checks := []Check{direct, alloc}
	took := make([]time.Duration, 0, probeSyncs)
	for i := range probeSyncs {
		startTime := time.Now()
		_, err := f.WriteAt(page, int64(i)*directio.BlockSize%probeBytes)
		if err == nil {
			err = unix.Fdatasync(int(f.Fd()))
		}
		if err != nil {
			return append(checks, Check{Name: "sync", Status: "fail", Value: "4 KiB write with fdatasync: " + err.Error()})
		}
		took = append(took, time.Since(startTime))
	}
	sort.Slice(took, func(i, j int) bool { return took[i] < took[j] })
	median := took[probeSyncs/2]
	sync := Check{
		Name: "sync", Status: "ok", Number: median.Seconds(),
		Value: fmt.Sprintf("4 KiB write with fdatasync: median %s, slowest of %d writes %s; about %s durable writes/s from one thread",
			cli.Seconds(median), probeSyncs, cli.Seconds(took[probeSyncs-1]), cli.Count(int64(1/median.Seconds()))),
	}
	if median > 20*time.Millisecond {
		sync.Status = "warn"
		sync.Advice = "measure --sync per-write on a faster device, or with many threads that share each sync"
	}
	return append(checks, sync)
}
