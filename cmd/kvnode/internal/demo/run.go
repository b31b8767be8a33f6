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

// Options configures a demo.
type Options struct {
	ProcessOptions
	Exec      *string // script to run, or nil
	KeepGoing bool    // continue the script after a statement fails
	Tour      bool    // run the guided tour; implied if Exec is nil and Stdin is not a terminal
	Serve     bool    // instead of the shell and the implied tour, run until ctx is done

	Stdin          *os.File
	Stdout, Stderr io.Writer
}

// Run starts the nodes, runs the script, the tour or the interactive shell, and stops the nodes. It
// returns the exit code for the process.
func Run(ctx context.Context, o Options) (code int) {
	fail := func(code int, err error) int {
		fmt.Fprintln(o.Stderr, "kvnode demo:", err)
		return code
	}
	terminal := term.IsTerminal(int(o.Stdin.Fd()))
	tour := o.Tour || (o.Exec == nil && !terminal && !o.Serve)
	if o.Exec != nil {
		if o.Tour {
			return fail(exitUsage, errors.New("--tour and --exec cannot be combined"))
		}
		if o.Serve {
			return fail(exitUsage, errors.New("--serve and --exec cannot be combined"))
		}
		if _, err := parse(*o.Exec); err != nil {
			return fail(exitUsage, err)
		}
	}
	if tour && o.Count != 0 && o.Count != tourNodes {
		return fail(exitUsage, fmt.Errorf("the tour needs %d nodes, not %d: omit --nodes, or run your own statements with --exec", tourNodes, o.Count))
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
	web, err := startWeb(ctx, nodes)
	if err != nil {
		return fail(exitUnavailable, err)
	}
	defer web.close()
	sh := newShell(nodes, o.Stdout)
	sh.web = web.url()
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
	sh.printf("Started a cluster of %s in %s. Each node is a separate kvnode process.\n",
		plural(len(nodes.List()), "node"), time.Since(start).Round(100*time.Millisecond))
	if tour {
		if code, err = sh.tour(ctx); err != nil {
			return failOrInterrupted(ctx, fail, code, err)
		}
	}
	sh.printf("%s\n", connectHelp(nodes.List(), sh.web))
	if code == exitOK && o.Serve {
		sh.printf("Ctrl-C stops the cluster. The nodes' logs are in %s.\n", nodes.opts.Dir)
		<-ctx.Done()
		return exitOK
	}
	if code != exitOK || !terminal {
		sh.printf("That is the end of the demo; its nodes are shutting down. Run it in a terminal to get a shell.\n")
		return code
	}
	sh.printf("Try `put color red` and `get color`. \\help lists all commands; \\quit or Ctrl-D stops the cluster.\nThe nodes' logs are in %s.\n\n",
		nodes.opts.Dir)
	if err := sh.interact(ctx, o.Stdin); err != nil {
		return failOrInterrupted(ctx, fail, exitUnavailable, err)
	}
	return exitOK
}

const exitInterrupted = 130

// failOrInterrupted reports err, or reports an interruption instead if ctx was cancelled.
func failOrInterrupted(ctx context.Context, fail func(int, error) int, code int, err error) int {
	if ctx.Err() != nil {
		return fail(exitInterrupted, errors.New("interrupted"))
	}
	return fail(code, err)
}
