package sim

import (
	"context"
	"errors"
	"time"
)

// This file runs an operator's commands, which call blocking methods of a node as kvctl would.

// commandTimeout limits one call of a command.
const commandTimeout = 30 * time.Second

// command is one call. It runs as a task of the process p.
type command func(ctx context.Context, p *process) error

// callNode runs a command on n, and passes its result to done. If the process dies first, or is not
// serving, the result is errBroken.
func (w *world) callNode(n *node, call command, done func(error)) {
	w.callProcess(n, whenStarted(call), done)
}

// whenStarted makes a command fail on a starting node, which serves only a forced recovery.
func whenStarted(call command) command {
	return func(ctx context.Context, p *process) error {
		if p.n.process != p {
			return errBroken
		}
		return call(ctx, p)
	}
}

// callProcess is like callNode, but also calls a node that is starting.
func (w *world) callProcess(n *node, call command, done func(error)) {
	p, ended := n.running, false
	end := func(err error) {
		if !ended {
			ended = true
			w.trace("command", n.id, 0, err)
			done(err)
		}
	}
	var watch func()
	watch = func() {
		if p == nil || p.dead {
			end(errBroken)
		} else if !ended {
			w.after(100*time.Millisecond, watch)
		}
	}
	w.after(w.delay(), watch)
	if p == nil {
		return
	}
	p.after(w.delay(), func() {
		scheduler{p}.Go(func() {
			ctx, cancel := scheduler{p}.WithTimeout(context.Background(), commandTimeout)
			defer cancel()
			err := errBroken
			if !p.stopping {
				p.handlers.Add(1) // a clean shutdown waits for the call
				err = call(ctx, p)
				p.handlers.Done()
			}
			w.after(0, func() { end(err) })
		})
	})
}

// runCommands runs the commands in order, and then calls done. It repeats each on random nodes
// until it returns nil. The calls never overlap.
func (w *world) runCommands(done func(), commands ...command) {
	if len(commands) == 0 {
		done()
		return
	}
	nodes := w.presentNodes()
	w.callNode(nodes[w.rng.IntN(len(nodes))], commands[0], func(err error) {
		w.lastFailure = err
		switch {
		case err == nil:
			w.runCommands(done, commands[1:]...)
		case errors.Is(err, errMorePages):
			w.runCommands(done, commands...)
		default:
			w.after(w.between(10*time.Millisecond, 400*time.Millisecond), func() { w.runCommands(done, commands...) })
		}
	})
}

// errMorePages makes runCommands repeat a command at once.
var errMorePages = errors.New("the command has more pages")

// runUnderFaults runs the commands while faults of the scenario's kinds occur, for up to a load
// period. It then ends the faults, and reports whether the commands and all repairs have finished.
func (w *world) runUnderFaults(name string, commands ...command) bool {
	finished := false
	w.healing = false
	w.injectFaults()
	w.runCommands(func() { finished = true }, commands...)
	for end := w.now + w.loadDuration; !finished && w.now < end; {
		w.run(w.now + 100*time.Millisecond)
	}
	w.heal()
	w.run(w.now + w.maxFaultGap) // the fault injector notices the end
	for end := w.now + 3*time.Minute; !finished && w.now < end; {
		w.run(w.now + 500*time.Millisecond)
	}
	w.awaitQuiescence()
	switch pending := w.pendingWork(); {
	case !finished:
		w.history.violation(w, "%s did not finish after the faults had ended: %v", name, w.lastFailure)
	case pending != "":
		w.history.violation(w, "the cluster did not become quiescent after %s: %s", name, pending)
	default:
		return true
	}
	return false
}
