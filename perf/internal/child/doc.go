// Package child runs a measurement in a child process. This gives the measurement its own memory
// limit and resource counters, and lets kvbench measure engines that only kvbench-peers contains.
//
//	p := child.Process{Program: []string{path}, Dir: dir, Config: cfg, Task: task, ...}
//	run, err := p.Run(ctx)
//
// The parent starts the program with the argument ServeCommand, moves it into a memory cgroup, and
// then writes one JSON job to its standard input. The child calls Serve, which writes one JSON line
// to file descriptor 3 for each completed phase, and a last line with the run or an error.
//
// A Process is not safe for concurrent use.
package child
