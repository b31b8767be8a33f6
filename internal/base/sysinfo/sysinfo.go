// Package sysinfo reads facts about the host: its memory, the memory cgroups and the CPU time of
// the current process, the RSS of a process, the CPU model and the file system of a directory.
//
//	budget := sysinfo.AvailableMemory() / 2
//
// Most of the information comes from Linux's /proc and /sys. A function returns zero values if the
// system does not provide it. All functions are safe for concurrent use.
package sysinfo

import (
	"bytes"
	"os"
	"path/filepath"
	"strconv"
)

// CPUModel returns the model name of the first CPU, or "" if it is unknown.
func CPUModel() string {
	b, _ := os.ReadFile("/proc/cpuinfo")
	for line := range bytes.Lines(b) {
		name, value, _ := bytes.Cut(line, []byte(":"))
		if string(bytes.TrimSpace(name)) == "model name" {
			return string(bytes.TrimSpace(value))
		}
	}
	return ""
}

// Field finds the first line of a /proc or cgroup file that starts with name, and returns the
// integer that follows the name. It returns false if there is no such line or no integer.
func Field(content []byte, name string) (int64, bool) {
	for line := range bytes.Lines(content) {
		if rest, ok := bytes.CutPrefix(line, []byte(name)); ok {
			fields := bytes.Fields(rest)
			if len(fields) == 0 {
				return 0, false
			}
			n, err := strconv.ParseInt(string(fields[0]), 10, 64)
			return n, err == nil
		}
	}
	return 0, false
}

// ExistingParent returns dir if it exists, and otherwise its nearest existing ancestor.
func ExistingParent(dir string) string {
	for {
		if _, err := os.Stat(dir); err == nil {
			return dir
		}
		up := filepath.Dir(dir)
		if up == dir {
			return dir
		}
		dir = up
	}
}
