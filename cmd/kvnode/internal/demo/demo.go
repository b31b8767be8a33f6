// Package demo implements `kvnode demo`. It runs a cluster of real kvnode processes on free
// loopback ports and offers a shell that reads and writes keys, kills nodes and partitions the
// network. A guided tour runs a fixed script in that shell. The demo's HTTP server forwards to the
// nodes' web console, and gives it the same control over the nodes.
//
//	script := `put a 1; \kill 3; put a 2; \start 3; \wait; get a`
//	opts := demo.Options{Exec: &script, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}
//	opts.Executable = kvnode
//	os.Exit(demo.Run(ctx, opts))
//
// Run executes one statement at a time. Concurrent calls must use different directories.
//
// # The shell
//
// Semicolons or newlines separate statements. A # at the start of a word begins a comment. Words
// are quoted as in a POSIX shell. Plain words (put, get) are the commands of kvctl, which package
// ctl runs in this process. The commands that control the nodes start with a backslash (\kill).
//
// By default a command of kvctl goes to the first running node on the side of the partition that
// has the most running nodes. With --at N it goes to node N. One script can thus play clients on
// both sides of a partition.
//
// # Exit codes
//
// The exit codes are those of kvctl: 0 success, 1 key not found or condition failed, 2 usage error,
// 3 cluster unavailable, 4 outcome unknown.
package demo

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// The exit codes of the shell's own commands.
const (
	exitOK          = 0
	exitUsage       = 2
	exitUnavailable = 3
)

// nodeInfo describes a node's process and its simulated network faults.
type nodeInfo struct {
	Name       string
	State      proc.State
	GRPC, HTTP string        // host:port
	RESP       string        // host:port of the Redis protocol
	Side       int           // side of the partition; 0 for all nodes if there is none
	DropTo     []string      // nodes to which this node's messages are dropped, even on the same side
	Delay      time.Duration // added to each request from another node
}

// cluster lets the shell control the nodes. Nodes are numbered from 1. Network faults set on a node
// that is not running take effect when it starts or resumes.
type cluster interface {
	// List returns all nodes. Node N is at index N-1.
	List() []nodeInfo
	// Conn returns a connection to a node. The caller must not close it.
	Conn(node int) (grpc.ClientConnInterface, error)

	Kill(node int) error
	Pause(node int) error
	// Stop shuts a node down gracefully and waits for it to exit.
	Stop(ctx context.Context, node int) error
	// Start restarts a node on its previous ports and waits until it is ready.
	Start(ctx context.Context, node int) error
	// StartAll starts all nodes that have no process, concurrently. If all nodes are down, one
	// alone would wait for its peers and never become ready.
	StartAll(ctx context.Context) error
	Resume(ctx context.Context, node int) error
	// Partition drops all traffic between the sides, which must list every node once. It replaces
	// all earlier partitions and cuts. With no sides, it reconnects all nodes.
	Partition(ctx context.Context, sides [][]int) error
	// Cut drops messages from the nodes in from to the nodes in to, in addition to earlier faults.
	Cut(ctx context.Context, from, to []int) error
	Slow(ctx context.Context, node int, by time.Duration) error
}
