// Package workers carries out tasks in goroutines that stay: their stacks have grown already.
//
//	p := workers.New(256, func(t task) { ... })
//	p.Submit(tasks, nil)
//	defer p.Close() // what was taken on is done
//
// A task begins as soon as it can: none waits for another that waits. But where tasks are short and the processors busy, one
// worker does many of them, and none is woken for each.
package workers

import "sync"

// idleMax is how many workers stay when there is nothing to do.
const idleMax = 256

// Pool is workers, and what waits for them. Its methods may be called by many goroutines at once.
type Pool[T any] struct {
	max int
	do  func(T)

	mu      sync.Mutex // guards what follows
	tasks   []T        // from first on
	first   int
	idle    []*sync.Cond // of workers that wait and were not woken yet, the latest last
	woken   bool         // one was woken or started, and does not run yet
	workers int
	closed  bool
	done    sync.WaitGroup // workers
}

// New returns a pool whose workers call do: at most max of them, who are started as they are needed.
func New[T any](max int, do func(T)) *Pool[T] {
	return &Pool[T]{max: max, do: do}
}

// Submit takes tasks on, but for those that admit does not let in, where it is set. It is called with those that wait for a
// worker, the oldest first, which are valid until it returns. It must not use the pool.
func (p *Pool[T]) Submit(tasks []T, admit func(t *T, waiting []T) bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken := false
	for i := range tasks {
		if admit != nil && !admit(&tasks[i], p.tasks[p.first:]) {
			continue
		}
		if p.first > len(p.tasks)/2 { // what was done is at the front: a backlog must not grow the array for ever
			n := copy(p.tasks, p.tasks[p.first:])
			clear(p.tasks[n:])
			p.tasks, p.first = p.tasks[:n], 0
		}
		p.tasks = append(p.tasks, tasks[i])
		taken = true
	}
	if taken {
		p.wakeOne()
	}
}

// wakeOne has one more worker look for a task. It does the same before it carries one out, so that all begin where they can:
// it runs as soon as the others wait for something. Until then it is the only one who was woken. p.mu is held.
func (p *Pool[T]) wakeOne() {
	switch {
	case p.woken:
		return
	case len(p.idle) > 0: // the latest: the stacks of the others have left the processor's cache, and collections of garbage shrink them
		last := len(p.idle) - 1
		p.idle[last].Signal()
		p.idle = p.idle[:last]
	case p.workers < p.max:
		p.workers++
		p.done.Go(p.work)
	default:
		return
	}
	p.woken = true
}

func (p *Pool[T]) work() {
	wake := sync.NewCond(&p.mu)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.woken = false
	for {
		for p.first == len(p.tasks) {
			if p.closed || len(p.idle) >= idleMax {
				p.workers--
				return
			}
			p.idle = append(p.idle, wake)
			wake.Wait()
			p.woken = false
		}
		t := p.tasks[p.first]
		clear(p.tasks[p.first : p.first+1])
		if p.first++; p.first == len(p.tasks) {
			p.tasks, p.first = p.tasks[:0], 0
		} else {
			p.wakeOne()
		}
		p.mu.Unlock()
		p.do(t)
		p.mu.Lock()
	}
}

// Close waits until what was taken on is done, and ends the workers. No task may come any more.
func (p *Pool[T]) Close() {
	p.mu.Lock()
	p.closed = true
	for _, wake := range p.idle {
		wake.Signal()
	}
	p.idle = nil
	p.mu.Unlock()
	p.done.Wait()
}
