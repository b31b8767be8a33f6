// Package host measures and controls the machine that a benchmark runs on. It reads the process's
// resource counters, limits a child's memory with a cgroup, and manages working directories.
//
//	before := host.ReadCounters()
//	// ... run a phase ...
//	usage := host.ReadCounters().Since(before)
//
// The counters cover the whole process, so only one measurement may run in a process at a time.
// Most features need Linux, and report zero values on other systems.
package host
