package proc

import (
	"bytes"
	"fmt"
	"os"
	"strconv"
	"syscall"
	"time"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
)

// tick is the unit of CPU time in /proc. USER_HZ is 100 on every Linux platform that Go supports.
const tick = 10 * time.Millisecond

// blockBytes is the unit of the I/O counts of getrusage(2) on Linux.
const blockBytes = 512

// Usage holds the resources that processes have used, as counted by the kernel.
type Usage struct {
	CPU time.Duration // user and system time
	// Read and Written are the bytes of storage I/O. Reads from the page cache do not count.
	Read, Written int64
}

// Usage returns the totals of all processes of the server so far. It reads /proc, so it fails on
// systems other than Linux. It must not overlap with a call that changes the state.
func (s *Server) Usage() (Usage, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	total := s.exitedUsage
	if !s.state.Alive() {
		return total, nil
	}
	err := total.addLive(s.process.cmd.Process.Pid)
	return total, err
}

// recordUsage adds the usage of a process that has exited.
func (s *Server) recordUsage(exited *os.ProcessState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.exitedUsage.CPU += exited.UserTime() + exited.SystemTime()
	if r, ok := exited.SysUsage().(*syscall.Rusage); ok {
		s.exitedUsage.Read += int64(r.Inblock) * blockBytes
		s.exitedUsage.Written += int64(r.Oublock) * blockBytes
	}
}

func (u *Usage) addLive(pid int) error {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return err
	}
	counts, _ := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid)) // some kernels do not count I/O
	read, _ := sysinfo.Field(counts, "read_bytes:")
	written, _ := sysinfo.Field(counts, "write_bytes:")
	cpu, err := parseStat(stat)
	u.CPU += cpu
	u.Read += read
	u.Written += written
	return err
}

// parseStat returns the CPU time in the text of proc_pid_stat(5).
func parseStat(b []byte) (time.Duration, error) {
	// Skip the second field, a command name in parentheses that may contain any character.
	fields := bytes.Fields(b[bytes.LastIndexByte(b, ')')+1:])
	const user, system = 14 - 3, 15 - 3
	if len(fields) <= system {
		return 0, fmt.Errorf("parse process stat: %d fields after the command name, want more than %d", len(fields), system)
	}
	var ticks int64
	for _, f := range [][]byte{fields[user], fields[system]} {
		n, err := strconv.ParseInt(string(f), 10, 64)
		if err != nil {
			return 0, err
		}
		ticks += n
	}
	return time.Duration(ticks) * tick, nil
}
