//go:build !linux

package proc

import "syscall"

// attributes have a process stay clear of the terminal's Ctrl-C. That it ends with the one that started it rests on
// its standard input alone, which the kernel closes.
func attributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// withLateTimers calls start: only Linux has a slack for timers.
func withLateTimers(start func() error) error { return start() }
