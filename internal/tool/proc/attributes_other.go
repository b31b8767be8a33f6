//go:build !linux

package proc

import "syscall"

// attributes gives a child its own process group, so Ctrl-C reaches only the parent. There is no
// parent-death signal here: the child learns that its parent died from EOF on standard input.
func attributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }
