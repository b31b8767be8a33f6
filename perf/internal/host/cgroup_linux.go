package host

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
)

// KillWithParent returns process attributes that make the kernel kill a child when its parent
// exits.
func KillWithParent() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

// MemoryCgroup is a cgroup that limits the memory of one process. If no cgroup was created, it
// records the reason instead.
type MemoryCgroup struct {
	version string
	dir     string
	limit   int64
	reason  string
}

// LimitMemory creates a cgroup with a memory limit in bytes and moves process pid into it. If limit
// is 0 or the cgroup cannot be created, the process runs unlimited and Isolation reports the
// reason. The caller must call Remove.
func LimitMemory(pid int, limit int64) *MemoryCgroup {
	if limit == 0 {
		return &MemoryCgroup{reason: "no --memory given"}
	}
	own, err := sysinfo.MemoryCgroups()
	if err != nil {
		return &MemoryCgroup{reason: err.Error()}
	}
	var failed error
	for _, p := range cgroupParents(sysinfo.CgroupRoot, own) {
		g := &MemoryCgroup{version: p.version, dir: filepath.Join(p.dir, fmt.Sprintf("kvbench-%d", pid)), limit: limit}
		if err := g.set(pid); err != nil {
			g.Remove()
			failed = errors.Join(failed, err)
			continue
		}
		return g
	}
	if failed == nil {
		return &MemoryCgroup{reason: "this machine has no memory cgroups"}
	}
	return &MemoryCgroup{reason: strings.ReplaceAll(failed.Error(), "\n", "; ")}
}

// cgroupParent is a directory in which a cgroup may be created.
type cgroupParent struct{ version, dir string }

// cgroupParents lists the directories in which to try to create a cgroup, given the cgroups of this
// process. With cgroup v1 it tries a child. With v2 it tries a child and then a sibling.
func cgroupParents(root string, own []sysinfo.Cgroup) []cgroupParent {
	var places []cgroupParent
	for _, g := range own {
		if g.Version == 1 {
			places = append(places, cgroupParent{"v1", g.Dir(root)})
			continue
		}
		if _, err := os.Stat(filepath.Join(root, "cgroup.controllers")); err != nil {
			continue // a hybrid system, on which v1 controls memory
		}
		places = append(places, cgroupParent{"v2", g.Dir(root)})
		if parent, ok := g.Parent(); ok {
			places = append(places, cgroupParent{"v2", parent.Dir(root)})
		}
	}
	return places
}

func (g *MemoryCgroup) set(pid int) error {
	if err := os.Mkdir(g.dir, 0o755); err != nil {
		return err
	}
	limit := strconv.FormatInt(g.limit, 10)
	if g.version == "v1" {
		if err := g.write("memory.limit_in_bytes", limit); err != nil {
			return err
		}
	} else {
		if err := g.write("memory.max", limit); err != nil {
			return err
		}
		// This fails if the kernel has no swap accounting, in which case there is nothing to limit.
		_ = g.write("memory.swap.max", "0")
	}
	return g.write("cgroup.procs", strconv.Itoa(pid))
}

func (g *MemoryCgroup) write(file, text string) error {
	return os.WriteFile(filepath.Join(g.dir, file), []byte(text), 0)
}

// readInt returns the integer in one of the cgroup's files, or 0 if it cannot be read.
func (g *MemoryCgroup) readInt(file string) int64 {
	b, _ := os.ReadFile(filepath.Join(g.dir, file))
	n, _ := strconv.ParseInt(strings.TrimSpace(string(b)), 10, 64)
	return n
}

// OOMKills returns the number of processes that the kernel killed for exceeding the limit.
func (g *MemoryCgroup) OOMKills() int64 {
	file := map[string]string{"v1": "memory.oom_control", "v2": "memory.events"}[g.version]
	if file == "" {
		return 0
	}
	b, _ := os.ReadFile(filepath.Join(g.dir, file))
	n, _ := sysinfo.Field(b, "oom_kill ")
	return n
}

// Isolation describes the cgroup and its peak memory use. It must be called before Remove.
func (g *MemoryCgroup) Isolation() *Isolation {
	i := &Isolation{Process: true, Cgroup: g.version, Note: g.reason}
	switch g.version {
	case "v1":
		i.Limit, i.Peak = g.limit, g.readInt("memory.max_usage_in_bytes")
	case "v2":
		i.Limit, i.Peak = g.limit, g.readInt("memory.peak")
	}
	return i
}

// Remove deletes the cgroup. It retries briefly, because the cgroup can remain busy for a moment
// after its process has exited.
func (g *MemoryCgroup) Remove() {
	if g.version == "" {
		return
	}
	for range 50 {
		if err := os.Remove(g.dir); err == nil || errors.Is(err, os.ErrNotExist) {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
}
