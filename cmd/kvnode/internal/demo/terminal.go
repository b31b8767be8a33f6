package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"strings"

	"golang.org/x/term"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// interact reads and runs statements from a terminal until \quit, Ctrl-D, Ctrl-C at the prompt
// or the end of ctx. While a statement runs, Ctrl-C interrupts only that line.
func (s *shell) interact(ctx context.Context, in *os.File) error {
	// Take SIGINT over from the program, which would stop the cluster. Its handler cannot be
	// restored, and is not needed again because the demo shuts down when the shell ends.
	signal.Reset(os.Interrupt)
	signal.Notify(make(chan os.Signal, 1), os.Interrupt)
	lines := term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{cli.Interruptible(ctx, in), s.out}, "> ")
	lines.AutoCompleteCallback = complete
	for ctx.Err() == nil {
		line, err := readLine(lines, in)
		if errors.Is(err, io.EOF) || ctx.Err() != nil {
			s.printf("\n")
			return context.Cause(ctx)
		}
		if err != nil {
			return err
		}
		if quit := s.execLine(ctx, line); quit {
			return nil
		}
	}
	return context.Cause(ctx)
}

// execLine runs the statements of one line, until SIGINT interrupts them.
func (s *shell) execLine(ctx context.Context, line string) (quit bool) {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt)
	defer stop()
	list, err := parse(line)
	if err != nil {
		s.printf("%s\n", err)
	}
	for i := 0; i < len(list) && !quit && ctx.Err() == nil; i++ {
		_, quit = s.execStatement(ctx, &list[i])
	}
	if ctx.Err() != nil {
		s.printf("\n") // after the ^C that the terminal has echoed
	}
	return quit
}

// readLine reads one line with editing. The terminal is in raw mode only during the call, so output
// and Ctrl-C work normally while a statement runs.
func readLine(lines *term.Terminal, in *os.File) (string, error) {
	fd := int(in.Fd())
	before, err := term.MakeRaw(fd)
	if err != nil {
		return "", fmt.Errorf("put the terminal in raw mode: %w", err)
	}
	defer term.Restore(fd, before)
	if width, height, err := term.GetSize(fd); err == nil && width > 0 {
		_ = lines.SetSize(width, height) // an error only means that the line was not redrawn
	}
	return lines.ReadLine()
}

// complete completes the verb at the start of a statement when the user presses Tab.
func complete(line string, pos int, key rune) (string, int, bool) {
	if key != '\t' {
		return line, pos, false
	}
	start := strings.LastIndexByte(line[:pos], ';') + 1
	start += len(line[start:pos]) - len(strings.TrimLeft(line[start:pos], " "))
	var found string
	n := 0
	names := slices.Clone(kvctlCommands())
	for _, v := range verbs {
		names = append(names, v.name)
	}
	for _, name := range names {
		if !strings.HasPrefix(name, line[start:pos]) {
			continue
		}
		n++
		if n == 1 {
			found = name + " "
		}
		for !strings.HasPrefix(name+" ", found) {
			found = found[:len(found)-1]
		}
	}
	if len(found) <= pos-start {
		return line, pos, false
	}
	return line[:start] + found + line[pos:], start + len(found), true
}
