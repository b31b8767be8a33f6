package proc

import "syscall"

// attributes makes the kernel kill a child when its parent dies. The child gets its own process
// group, so Ctrl-C reaches only the parent, which then shuts the child down.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
}
