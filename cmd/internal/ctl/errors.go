package ctl

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"syscall"

	"github.com/cambiumdb/cambium/engine"
)

// Exit codes. longHelp describes them.
const (
	exitOK          = 0
	exitNotFound    = 1
	exitUsage       = 2
	exitUnavailable = 3
	exitUnknown     = 4
	exitCorruption  = 5
	exitLocked      = 6
	exitWarning     = 7
	exitCritical    = 8
	exitInterrupted = 130
)

// statusError is an error with an explicit exit code.
type statusError struct {
	code       int
	err        error
	suggestion string // next step for the user; may be empty
}

func (e *statusError) Error() string { return e.err.Error() }
func (e *statusError) Unwrap() error { return e.err }

// Unavailable wraps err, so that Run prints the suggestion and returns the exit code 3.
func Unavailable(err error, suggestion string) error {
	return &statusError{code: exitUnavailable, err: err, suggestion: suggestion}
}

// afterWrite wraps an error from printing the result of a write, or returns nil. The default exit
// code 3 would mean that the write was not applied.
func afterWrite(err error) error {
	if err == nil {
		return nil
	}
	err = fmt.Errorf("print the result: %w; the write may have been applied", err)
	return &statusError{code: exitUnknown, err: err, suggestion: "read the keys before you repeat the write"}
}

func usagef(format string, args ...any) error {
	return &statusError{code: exitUsage, err: fmt.Errorf(format, args...)}
}

// flagErrors maps cobra's errors about missing or conflicting flags to clearer messages.
var flagErrors = []struct {
	pattern *regexp.Regexp
	format  string
}{
	{regexp.MustCompile(`^required flag\(s\) (.+) not set$`), "%s is missing"},
	{regexp.MustCompile(`^at least one of the flags in the group \[(.+)\] is required$`), "one of %s is missing"},
	{regexp.MustCompile(`^if any flags in the group \[(.+)\] are set none of the others can be; .*$`), "only one of %s may be given"},
	{regexp.MustCompile(`^if any flags in the group \[(.+)\] are set they must all be set; .*$`), "%s must be given together"},
}

// rewordFlagError rewrites an error that matches flagErrors, so that it names the flags with their
// dashes. It returns any other error unchanged.
func rewordFlagError(err error) error {
	for _, f := range flagErrors {
		if m := f.pattern.FindStringSubmatch(err.Error()); m != nil {
			names := strings.FieldsFunc(m[1], func(r rune) bool { return strings.ContainsRune(`", `, r) })
			return fmt.Errorf(f.format, "--"+strings.Join(names, ", --"))
		}
	}
	if strings.HasPrefix(err.Error(), "unknown shorthand flag") { // for example, a negative number
		return fmt.Errorf("%w; put the flags and then -- before a key or value that starts with -", err)
	}
	if strings.Contains(err.Error(), "flag: must be a duration") {
		return fmt.Errorf("%w, with the units ns, us, ms, s, m or h", err)
	}
	return err
}

// reportError prints err and any suggestion to stderr, and returns the exit code.
func (a *app) reportError(ctx context.Context, err error) int {
	if ctx.Err() != nil && (errors.Is(err, context.Canceled) || errors.Is(err, engine.ErrClosed)) {
		fmt.Fprintln(a.stderr, "interrupted")
		if status, ok := errors.AsType[*statusError](err); ok && status.code == exitInterrupted {
			fmt.Fprintln(a.stderr, "  try:", status.suggestion)
		}
		return exitInterrupted
	}
	code, suggestion := a.classify(err)
	fmt.Fprintln(a.stderr, err)
	if len(a.conn.inherited) > 0 && (code == exitUsage || code == exitUnavailable) {
		fmt.Fprintln(a.stderr, "  from the environment:", strings.Join(a.conn.inherited, ", "))
	}
	if suggestion != "" {
		fmt.Fprintln(a.stderr, "  try:", suggestion)
	}
	// Without these flags, a suggested command would go to another cluster or namespace.
	if len(a.conn.overriding) > 0 && strings.Contains(suggestion, "kvctl ") {
		fmt.Fprintf(a.stderr, "  repeat %s in that command, to override the environment\n", strings.Join(a.conn.overriding, ", "))
	}
	return code
}

// classify returns the exit code for err, and a suggested next step if there is one.
func (a *app) classify(err error) (code int, suggestion string) {
	var status *statusError
	if !errors.As(err, &status) {
		if code, suggestion := a.classifyClusterError(err); code != exitOK {
			return code, suggestion
		}
	}
	switch {
	case errors.As(err, &status):
		return status.code, status.suggestion
	case errors.Is(err, engine.ErrNotFound):
		return exitNotFound, ""
	case errors.Is(err, engine.ErrLocked):
		return exitLocked, "kvctl db get, scan, info, lsm, check and explain work without the lock"
	case errors.Is(err, engine.ErrCorruption):
		if a.db == "" {
			return exitCorruption, "kvctl db repair --db DIR --dry-run, with the directory of the file, shows the keys that a repair would lose"
		}
		return exitCorruption, a.repairSuggestion()
	case errors.Is(err, engine.ErrNotDatabase) && strings.Contains(err.Error(), "kvctl db "):
		return exitUsage, "" // the message has the next step
	case errors.Is(err, engine.ErrNotDatabase):
		return exitUsage, fmt.Sprintf("check the path in --db %s; kvctl db put or load creates a database in a new or empty directory", a.db)
	case errors.Is(err, engine.ErrInvalidArgument), errors.Is(err, engine.ErrExists):
		return exitUsage, ""
	case errors.Is(err, engine.ErrUnsupported) && strings.Contains(err.Error(), "kvctl db import"):
		return exitUnavailable, fmt.Sprintf("kvctl db import --from %s --db NEW", a.db)
	case errors.Is(err, engine.ErrUnsupported):
		return exitUnavailable, "use the tools of the program that wrote it"
	case errors.Is(err, engine.ErrNoSpace):
		return exitUnavailable, "delete keys or free some disk space, and run the command again; no stored data was lost"
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR), errors.Is(err, syscall.EISDIR):
		return exitUsage, ""
	case errors.Is(err, fs.ErrPermission):
		return exitUnavailable, "run kvctl as the owner of the files, or change their permissions"
	}
	return exitUnavailable, ""
}
