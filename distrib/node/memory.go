package node

import (
	"cmp"
	"fmt"
	"runtime"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/script"
	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// A node divides the memory of its container or machine as follows:
//
//  1. The engine gets half, or less if the other parts would not get their minimum. Its share is
//     large because it bypasses the page cache.
//  2. codeBytes and baseHeapBytes are set aside.
//  3. Operations get half of the remainder. Request bodies, responses, continuations and the queues
//     between nodes all have limits that follow from Config.MaxOperationBytes.
//  4. The script workers get the rest.
//
// An explicit setting replaces the share in step 1 or 3.
const (
	codeBytes = 40 << 20
	// baseHeapBytes covers etcd, the node's caches, its connections and the Go runtime.
	baseHeapBytes = 88 << 20
	// peakCopies is the heap that an overloaded node uses for each byte of MaxOperationBytes. A
	// value exists encoded, decoded, in the engine and in the queue for each replica, and the node
	// is also a replica for other coordinators.
	peakCopies = 10
	// usualCopies replaces peakCopies without overload.
	usualCopies = 4
	// More than ampleOperationBytes in flight would only wait in queues.
	ampleOperationBytes = 48 << 20
	// ampleHeapBytes is the heap of a busy node with ampleOperationBytes, including garbage.
	ampleHeapBytes = 320 << 20
)

// memoryPlan holds a node's memory limits in bytes.
type memoryPlan struct {
	available  int64 // the limit from which the others derive
	engine     int64
	operations int64
	script     int64 // for each worker
}

// overheadBytes returns the least memory that a node needs besides the engine's budget.
func overheadBytes(operations int64) int64 {
	return codeBytes + baseHeapBytes + peakCopies*cmp.Or(operations, minOperationBytes) + script.Workers*script.MinMemory
}

// neededMemory returns the least memory in which the settings fit.
func (c *Config) neededMemory() int64 {
	return cmp.Or(c.Memory, minMemory) + overheadBytes(c.MaxOperationBytes)
}

func (c *Config) availableMemory() int64 {
	if c.hooks.availableMemory != 0 {
		return c.hooks.availableMemory
	}
	if runtime.GOOS != "linux" { // sysinfo only guesses, which is no reason to refuse a setting
		return max(sysinfo.AvailableMemory(), 2*c.neededMemory())
	}
	return sysinfo.AvailableMemory()
}

// checkMemory returns an error if the node does not fit in the available bytes.
func (c *Config) checkMemory(available int64) error {
	if minimum := new(Config).neededMemory(); available < minimum {
		return fmt.Errorf("the memory limit of this container or machine is %d MiB, but a node needs at least %d MiB: raise the limit",
			available>>20, minimum>>20)
	}
	if needed := c.neededMemory(); needed > available {
		p := c.planMemory(needed)
		return fmt.Errorf("the memory limit of this container or machine is %d MiB, but a node with memory %s and operations.bytes %s needs %d MiB: "+
			"raise the limit, or leave both settings at 0 to derive them from it",
			available>>20, cli.Size(p.engine), cli.Size(p.operations), ((needed-1)>>20)+1)
	}
	return nil
}

// planMemory divides the available bytes, or neededMemory if that is more.
func (c *Config) planMemory(available int64) memoryPlan {
	p := memoryPlan{available: max(available, c.neededMemory())}
	p.engine = cmp.Or(c.Memory, min(p.available/2, p.available-overheadBytes(c.MaxOperationBytes)))
	rest := p.available - p.engine - codeBytes - baseHeapBytes
	p.operations = cmp.Or(c.MaxOperationBytes, min(wholeMiB(rest/2/peakCopies), ampleOperationBytes))
	p.script = min(wholeMiB((rest-peakCopies*p.operations)/script.Workers), script.MaxMemory)
	return p
}

// backfillBytes returns the size of the buffer of each copy, given the engine's budget. It is also
// the size of the tables that the copy writes.
func backfillBytes(engine int64) int { return int(min(engine/32, 32<<20)) }

func wholeMiB(bytes int64) int64 { return bytes >> 20 << 20 }

// heap returns the soft limit of the Go heap, which holds an eighth of the engine's budget.
func (p memoryPlan) heap() int64 {
	ample := ampleHeapBytes + usualCopies*max(0, p.operations-ampleOperationBytes)
	return min(ample, baseHeapBytes+peakCopies*p.operations) + p.engine/8
}

// HeapLimit returns the bytes of Go heap that a node with these settings should use on Linux. Start
// does not configure the garbage collector, so a program should add its own needs and pass the sum
// to debug.SetMemoryLimit. Garbage can otherwise take the process over its container's limit.
func (c Config) HeapLimit() int64 { return c.planMemory(c.availableMemory()).heap() }
