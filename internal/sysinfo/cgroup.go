package sysinfo

import (
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
)

// CgroupRoot is the directory in which Linux mounts the cgroup hierarchies.
const CgroupRoot = "/sys/fs/cgroup"

// Cgroup is a control group that may limit a process's memory.
type Cgroup struct {
	Version int    // 1 or 2
	Path    string // absolute path within the hierarchy
}

// Dir returns the cgroup's directory, given the mount directory (normally CgroupRoot).
func (c Cgroup) Dir(root string) string {
	if c.Version == 1 {
		return path.Join(root, "memory", c.Path)
	}
	return path.Join(root, c.Path)
}

// Parent returns the enclosing cgroup. It returns false if c is the root of its hierarchy.
func (c Cgroup) Parent() (Cgroup, bool) {
	parent := Cgroup{c.Version, path.Dir(c.Path)}
	return parent, parent != c
}

// LimitFile returns the name of the file in Dir that holds the memory limit.
func (c Cgroup) LimitFile() string {
	if c.Version == 1 {
		return "memory.limit_in_bytes"
	}
	return "memory.max"
}

// MemoryCgroups returns the cgroups of the current process in the v1 memory hierarchy and in the
// v2 hierarchy. A process on a hybrid system is in both.
func MemoryCgroups() ([]Cgroup, error) {
	b, err := os.ReadFile("/proc/self/cgroup")
	return parseCgroups(string(b)), err
}

// parseCgroups parses /proc/PID/cgroup, whose lines have the form "ID:CONTROLLERS:PATH".
func parseCgroups(content string) (groups []Cgroup) {
	for line := range strings.Lines(content) {
		switch parts := strings.SplitN(strings.TrimSpace(line), ":", 3); {
		case len(parts) != 3:
		case parts[0] == "0":
			groups = append(groups, Cgroup{2, parts[2]})
		case slices.Contains(strings.Split(parts[1], ","), "memory"):
			groups = append(groups, Cgroup{1, parts[2]})
		}
	}
	return groups
}

// AvailableMemory returns the bytes of memory that this process may use: the smaller of the
// machine's memory and its cgroup limit. If the machine's memory is unknown, it assumes 2 GiB.
func AvailableMemory() int64 {
	meminfo, _ := os.ReadFile("/proc/meminfo")
	kib, _ := Field(meminfo, "MemTotal:")
	memory := kib << 10
	if memory == 0 {
		memory = 2 << 30
	}
	groups, _ := MemoryCgroups()
	if limit, _ := lowestLimit(CgroupRoot, groups); limit > 0 {
		memory = min(memory, limit)
	}
	return memory
}

func lowestLimit(root string, groups []Cgroup) (limit int64, file string) {
	// An unlimited cgroup holds "max" in v2, and a number close to MaxInt64 in v1.
	const unlimited = 1 << 60
	for _, g := range groups {
		for ok := true; ok; g, ok = g.Parent() {
			name := path.Join(g.Dir(root), g.LimitFile())
			b, _ := os.ReadFile(name)
			n, err := strconv.ParseInt(strings.TrimSpace(string(b)), 10, 64)
			if err == nil && n > 0 && n < unlimited && (limit == 0 || n < limit) {
				limit, file = n, name
			}
		}
	}
	return limit, file
}
