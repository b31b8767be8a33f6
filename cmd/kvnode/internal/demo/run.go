package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"
)

// Options of a demo.
type Options struct {
	ProcessOptions
	Exec      *string // statements to carry out; nil: none are given
	KeepGoing bool    // also after one that fails
	Tour      bool    // the guided tour, which is also what happens without Exec where Stdin is no terminal

	Stdin          *os.File
	Stdout, Stderr io.Writer
}

// Run starts nodes, carries out statements, those of a tour or those that somebody types, and ends the nodes. It
// returns the exit code.
func Run(ctx context.Context, o Options) (code int) {
	fail := func(code int, err error) int {
		fmt.Fprintln(o.Stderr, "kvnode demo:", err)
		return code
	}
	terminal := term.IsTerminal(int(o.Stdin.Fd()))
	tour := o.Tour || o.Exec == nil && !terminal
	if o.Exec != nil {
		if o.Tour {
			return fail(exitUsage, errors.New("both --tour and --exec: one of them was expected"))
		}
		if _, err := parse(*o.Exec); err != nil {
			return fail(exitUsage, err)
		}
	}
	if tour && o.Count != 0 && o.Count != tourNodes {
		return fail(exitUsage, fmt.Errorf("the tour is one of %d nodes, not of %d: leave --nodes away, or give statements with --exec", tourNodes, o.Count))
	}
	if err := checkCount(o.Count); o.Count != 0 && err != nil {
		return fail(exitUsage, err)
	}
	start := time.Now()
	nodes, err := startCluster(ctx, o.ProcessOptions)
	if err != nil {
		return failOrInterrupted(ctx, fail, exitUnavailable, err)
	}
	defer func() {
		if err := nodes.Close(); err != nil && code == exitOK {
			code = fail(exitUnavailable, err)
		}
	}()
	sh := newShell(nodes, o.Stdout)
	if err := sh.waitConverged(ctx); err != nil {
		return failOrInterrupted(ctx, fail, exitUnavailable, err)
	}
	if o.Exec != nil {
		code, err = sh.exec(ctx, *o.Exec, o.KeepGoing)
		if err != nil {
			return failOrInterrupted(ctx, fail, code, err)
		}
		return code
	}
	sh.printf("%s, each a kvnode process of its own, started in %s.\n", plural(len(nodes.List()), "node"), time.Since(start).Round(100*time.Millisecond))
	if tour {
		if code, err = sh.tour(ctx); err != nil {
			return failOrInterrupted(ctx, fail, code, err)
		}
	}
	sh.printf("%s\n", connectHelp(nodes.List()))
	if code != exitOK || !terminal {
		sh.printf("The demo ends here, and its nodes with it. Run in a terminal, it goes on with a shell.\n")
		return code
	}
	sh.printf("Logs are in %s. \\help lists what you can type; Ctrl-D or \\quit ends the demo and its nodes.\n\n", nodes.opts.Dir)
	if err := sh.interact(ctx, o.Stdin); err != nil {
		return failOrInterrupted(ctx, fail, exitUnavailable, err)
	}
	return exitOK
}

const exitInterrupted = 130

// failOrInterrupted tells what went wrong, unless it was somebody's wish to end.
func failOrInterrupted(ctx context.Context, fail func(int, error) int, code int, err error) int {
	if ctx.Err() != nil {
		return fail(exitInterrupted, errors.New("interrupted"))
	}
	return fail(code, err)
}
