package cli

import (
	"os"

	"golang.org/x/sys/unix"
)

// IsBrokenPipe reports whether f is a pipe whose reader has closed it.
func IsBrokenPipe(f *os.File) bool {
	fds := []unix.PollFd{{Fd: int32(f.Fd())}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n > 0 && fds[0].Revents&unix.POLLERR != 0
}
