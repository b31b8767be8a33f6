//go:build !linux

package host

import "syscall"

// KillWithParent returns nil, because only Linux can tie a child to its parent.
func KillWithParent() *syscall.SysProcAttr { return nil }

// MemoryCgroup is a stub, because only Linux has memory cgroups.
type MemoryCgroup struct{}

// LimitMemory limits nothing on this system.
func LimitMemory(int, int64) *MemoryCgroup { return &MemoryCgroup{} }

// OOMKills returns 0.
func (g *MemoryCgroup) OOMKills() int64 { return 0 }

// Isolation reports that there is no cgroup.
func (g *MemoryCgroup) Isolation() *Isolation {
	return &Isolation{Process: true, Note: "cgroups need Linux"}
}

// Remove does nothing.
func (g *MemoryCgroup) Remove() {}
