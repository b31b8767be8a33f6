package proc

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// attributes have a process end with the one that started it, and stay clear of the terminal's Ctrl-C: the
// supervisor ends it, in its order.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}

// withLateTimers has what start starts inherit a slack for its timers from this thread, which gets its own back.
func withLateTimers(start func() error) error {
	own, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0)
	if err == nil && unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(time.Millisecond), 0, 0, 0) == nil {
		defer func() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(own), 0, 0, 0) }()
	}
	return start()
}
