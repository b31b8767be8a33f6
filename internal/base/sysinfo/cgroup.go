package sysinfo

import (
	"math"
	"os"
	"path"
	"slices"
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
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	for _, g := range groups {
		memory = min(memory, g.belowMount(string(mounts)).lowestLimit(CgroupRoot))
	}
	return memory
}

// belowMount returns c relative to the cgroup that is mounted, given /proc/PID/mountinfo. A
// container without a cgroup namespace sees the host's paths, but mounts only its own subtree.
func (c Cgroup) belowMount(mountinfo string) Cgroup {
	mounted := ""
	for line := range strings.Lines(mountinfo) {
		if f := strings.Fields(line); len(f) > 4 && f[4] == (Cgroup{c.Version, "/"}).Dir(CgroupRoot) {
			mounted = f[3]
		}
	}
	if rest, ok := strings.CutPrefix(c.Path+"/", mounted+"/"); ok {
		c.Path = path.Join("/", rest)
	}
	return c
}

// lowestLimit returns the lowest memory limit of c and its ancestors. If there is none, the result
// is close to math.MaxInt64.
func (c Cgroup) lowestLimit(root string) int64 {
	limit := int64(math.MaxInt64)
	for ok := true; ok; c, ok = c.Parent() {
		for file, field := range map[string]string{
			c.LimitFile(): "",
			"memory.high": "",                          // v2 stalls a process above this
			"memory.stat": "hierarchical_memory_limit", // v1 includes the ancestors that are not mounted
		} {
			b, _ := os.ReadFile(path.Join(c.Dir(root), file))
			if n, found := Field(b, field); found && n > 0 {
				limit = min(limit, n)
			}
		}
	}
	return limit
}
