package cli

import (
	"fmt"
	"strings"
)

// UsageError reports an invalid flag or argument. kvbench exits with status 2 on such an error.
type UsageError struct{ msg string }

// Error names the flag or argument and the values that it accepts.
func (e *UsageError) Error() string { return e.msg }

// Usagef returns a *UsageError with a message formatted as by fmt.Sprintf.
func Usagef(format string, args ...any) error {
	return &UsageError{msg: fmt.Sprintf(format, args...)}
}

// CheckError reports that a command ran to completion but that some of its checks failed.
type CheckError struct{ Problems []string }

// Error lists the problems, one on each line.
func (e *CheckError) Error() string { return strings.Join(e.Problems, "\n") }
