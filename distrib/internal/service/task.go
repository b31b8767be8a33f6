package service

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/internal/invariants"
)

// task is a call of a session. It is used again, with the memory of its request and its answer, when all that hold it have
// released it: the worker that starts it, the writer that sends its answer, and a put that goes on behind that. One that is not released
// is garbage as usual.
type task struct {
	taskState
	holds    atomic.Int32
	received api.RequestRoom
	result   coordinator.ReadRoom
	answered func() // is done of its call
}

// taskState is what is of one use of a task.
type taskState struct {
	call
	session *session
	within  *deadline
	request *api.SessionRequest
	since   time.Time
	bytes   int  // of the request
	answer  int  // what it was put off for, and is held for its answer
	over    bool // it has its answer; within guards it
}

var spareTasks sync.Pool

// newTask returns one that is held for the writer.
func newTask() *task {
	t, ok := spareTasks.Get().(*task)
	if !ok {
		t = new(task)
		t.answered = func() { t.server.carriedOut(t) }
	}
	t.done, t.lender, t.read = t.answered, t, &t.result
	t.Hold()
	return t
}

// Hold implements coordinator.Lender.
func (t *task) Hold() { t.holds.Add(1) }

// Release implements coordinator.Lender.
func (t *task) Release() {
	if t.holds.Add(-1) > 0 {
		return
	}
	if invariants.Enabled { // who still uses it is found out
		clear(t.request.GetPut().GetValue())
	}
	t.taskState = taskState{}
	t.received.Reset()
	t.result.Reset()
	spareTasks.Put(t)
}
