package vfs

import (
	"errors"
	"fmt"
	"path"
	"strings"
	"sync"
	"time"
)

// ErrInjected is the default error for injected failures.
var ErrInjected = errors.New("injected fault")

// Op is a bit set of file system operations.
type Op uint32

// The operations. OpOpen covers Open and OpenReadWrite. OpStat covers Stat, Size and Free.
const (
	OpCreate Op = 1 << iota
	OpOpen
	OpRead
	OpWrite
	OpSync
	OpSyncDir
	OpRename
	OpRemove
	OpLink
	OpTruncate
	OpPreallocate
	OpPunchHole
	OpLock
	OpList
	OpStat
	OpMkdir
	OpClose
	// OpAny is the set of all operations.
	OpAny Op = 1<<iota - 1
	// OpChange is the set of operations that modify the disk.
	OpChange = OpCreate | OpWrite | OpSync | OpSyncDir | OpRename | OpRemove | OpLink |
		OpTruncate | OpPreallocate | OpPunchHole | OpMkdir
)

var opNames = strings.Fields("create open read write sync syncdir rename remove link truncate preallocate punch lock list stat mkdir close")

// String returns the names of the operations, separated by "|".
func (o Op) String() string {
	var names []string
	for i, name := range opNames {
		if o&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, "|")
}

// Rule selects calls and specifies the fault to inject into them. A rule without Err, Short,
// Corrupt or Delay only counts the matching calls.
type Rule struct {
	// Ops is the set of operations to match. Zero means OpAny.
	Ops Op
	// Path is a path.Match pattern that must match the full path or its last element. An empty
	// pattern matches every path. Rename and Link are matched on the new name.
	Path string
	// Match, if non-nil, is an additional condition. It must not call methods of the Fault.
	Match func(op Op, name string) bool
	// Skip is the number of matching calls to let through before the rule fires.
	Skip int
	// Forever makes the rule fire on every matching call after the skipped ones. By default a rule
	// fires once.
	Forever bool

	// Err is the error that the call returns, wrapped with the operation and the path. Reads and
	// writes return io.EOF unwrapped.
	Err error
	// Short makes a read or write transfer the first half of its bytes and then fail with Err, or
	// with ErrInjected if Err is nil. For direct I/O, the half is rounded down to the file's
	// alignment. A read fills the rest of the buffer with garbage.
	Short bool
	// Corrupt, if non-nil, changes the bytes that a read returns or a write stores. The call
	// succeeds, and the buffer of a write is not changed.
	Corrupt func(p []byte)
	// Delay is the time to sleep before the call.
	Delay time.Duration
}

// Fail returns a Rule that lets skip matching calls through and fails the next one with
// ErrInjected.
func Fail(ops Op, skip int) Rule { return Rule{Ops: ops, Skip: skip, Err: ErrInjected} }

// Fault is an FS that wraps another FS and injects errors and delays according to a list of rules.
// A failed call does not reach the wrapped FS, with two exceptions: a Short read or write transfers
// half of its bytes, and Close always closes the file.
//
// This example counts the WAL writes and syncs of a workload, then fails each of them in turn:
//
//	fault := vfs.NewFault(vfs.NewMem())
//	count := fault.Add(vfs.Rule{Ops: vfs.OpWrite | vfs.OpSync, Path: "*.log"})
//	work(fault)
//	for n := range count.Calls() {
//		fault := vfs.NewFault(vfs.NewMem())
//		fault.Add(vfs.Rule{Ops: vfs.OpWrite | vfs.OpSync, Path: "*.log", Skip: n, Err: vfs.ErrNoSpace})
//		work(fault)
//	}
//
// Every matching rule counts a call, but only the first rule that is due fires. A Fault is safe for
// concurrent use.
type Fault struct {
	inner FS

	mu      sync.Mutex // guards the fields below
	rules   []*Injection
	sleep   func(time.Duration)
	resyncs int
}

// NewFault returns a Fault that wraps inner and has no rules.
func NewFault(inner FS) *Fault { return &Fault{inner: inner, sleep: time.Sleep} }

// SetSleep sets the function that implements Rule.Delay. The default is time.Sleep.
func (f *Fault) SetSleep(sleep func(time.Duration)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sleep = sleep
}

// Injection is a Rule that has been added to a Fault, together with its counters.
type Injection struct {
	fault *Fault
	rule  Rule
	calls int // guarded by fault.mu
	hits  int // guarded by fault.mu
}

// Add appends a rule to the list. It panics if r.Path is not a valid pattern.
func (f *Fault) Add(r Rule) *Injection {
	if _, err := path.Match(r.Path, ""); err != nil {
		panic(fmt.Sprintf("vfs: invalid path pattern %q in fault rule", r.Path))
	}
	if r.Ops == 0 {
		r.Ops = OpAny
	}
	i := &Injection{fault: f, rule: r}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules = append(f.rules, i)
	return i
}

// Clear removes every rule.
func (f *Fault) Clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules = nil
}

// Resyncs returns the number of Sync calls on a handle after an earlier Sync on it had failed. The
// durability contract forbids such calls, so tests expect zero.
func (f *Fault) Resyncs() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.resyncs
}

// Calls returns the number of calls that matched the rule.
func (i *Injection) Calls() int {
	i.fault.mu.Lock()
	defer i.fault.mu.Unlock()
	return i.calls
}

// Hits returns the number of calls on which the rule fired.
func (i *Injection) Hits() int {
	i.fault.mu.Lock()
	defer i.fault.mu.Unlock()
	return i.hits
}

// Remove removes the rule from its Fault.
func (i *Injection) Remove() {
	i.fault.mu.Lock()
	defer i.fault.mu.Unlock()
	for at, other := range i.fault.rules {
		if other == i {
			i.fault.rules = append(i.fault.rules[:at:at], i.fault.rules[at+1:]...)
			return
		}
	}
}

func (r *Rule) matches(op Op, name string) bool {
	if r.Ops&op == 0 {
		return false
	}
	if r.Path != "" {
		whole, _ := path.Match(r.Path, name) // Add validated the pattern
		last, _ := path.Match(r.Path, path.Base(name))
		if !whole && !last {
			return false
		}
	}
	return r.Match == nil || r.Match(op, name)
}

// selectRule counts a call against all matching rules and returns the rule that fires, or nil. It
// sleeps for that rule's delay before it returns.
func (f *Fault) selectRule(op Op, name string) *Rule {
	name = unmarked(name)
	f.mu.Lock()
	var acting *Rule
	for _, i := range f.rules {
		if !i.rule.matches(op, name) {
			continue
		}
		i.calls++
		due := i.calls == i.rule.Skip+1 || (i.rule.Forever && i.calls > i.rule.Skip)
		if acting == nil && due && (i.rule.Err != nil || i.rule.Short || i.rule.Corrupt != nil || i.rule.Delay > 0) {
			i.hits++
			acting = &i.rule
		}
	}
	sleep := f.sleep
	f.mu.Unlock()
	if acting != nil && acting.Delay > 0 {
		sleep(acting.Delay)
	}
	return acting
}

// check applies the rules to a call and returns the error to inject, or nil.
func (f *Fault) check(op Op, verb, name string) error {
	return f.selectRule(op, name).failure(verb, name)
}

// failure returns the error that the rule injects. It returns nil if r is nil or only delays.
func (r *Rule) failure(verb, name string) error {
	if r == nil || (r.Err == nil && !r.Short) {
		return nil
	}
	err := r.Err
	if err == nil {
		err = ErrInjected
	}
	return pathError(verb, name, err)
}
