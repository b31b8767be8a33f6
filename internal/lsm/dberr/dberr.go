// Package dberr defines the errors that the engine's parts return to the application, and builds
// their messages.
package dberr

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// Package engine exports and documents these errors.
var (
	ErrInvalidArgument = errors.New("invalid argument")
	ErrNotDatabase     = errors.New("not a database directory")
	ErrUnsupported     = errors.New("unsupported by this engine")
	ErrCorruption      = errors.New("corruption")
)

// opError is an error that matches the sentinel kind without including the sentinel's text in its
// message. err is an optional underlying cause.
type opError struct {
	msg  string
	kind error
	err  error
}

func (e *opError) Error() string { return e.msg }

func (e *opError) Unwrap() []error {
	if e.err == nil {
		return []error{e.kind}
	}
	return []error{e.kind, e.err}
}

// Errorf returns an error that matches kind, and whose message is only the formatted text.
func Errorf(kind error, format string, args ...any) error {
	return &opError{msg: fmt.Sprintf(format, args...), kind: kind}
}

// Wrap returns an error with the message msg that matches both kind and cause.
func Wrap(kind, cause error, msg string) error { return &opError{msg: msg, kind: kind, err: cause} }

// Classify makes the corruption and unsupported-feature errors of lower packages match
// ErrCorruption and ErrUnsupported, so that callers need no internal types. It returns other errors
// unchanged.
func Classify(err error) error {
	if err == nil || errors.Is(err, ErrCorruption) || errors.Is(err, ErrUnsupported) {
		return err
	}
	// An unexpected end of file means that a file is shorter than its metadata says.
	if _, ok := corrupt.As(err); ok || errors.Is(err, io.ErrUnexpectedEOF) {
		return &opError{msg: err.Error(), kind: ErrCorruption, err: err}
	}
	if errors.Is(err, corrupt.ErrUnsupported) {
		return &opError{msg: err.Error(), kind: ErrUnsupported, err: err}
	}
	return err
}

// ExplainPermission adds advice to err if it means that dir is not writable.
func ExplainPermission(err error, dir string) error {
	if errors.Is(err, fs.ErrPermission) || strings.Contains(err.Error(), "read-only file system") {
		return fmt.Errorf("%w: make %s writable for this user, or open it read-only", err, dir)
	}
	return err
}

// ExplainUnreadable adds advice to err if it means that dir is not readable.
func ExplainUnreadable(err error, dir string) error {
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("%w: make %s and its files readable for this user", err, dir)
	}
	return err
}

// WrongFileSize returns the error for a table or blob file whose size differs from the manifest's.
func WrongFileSize(name string, actual, want int64) error {
	return Errorf(ErrCorruption, "corruption: %s is %d bytes, the manifest says %d", name, actual, want)
}

// IsDamagedFile reports whether err is corruption inside a file that exists.
func IsDamagedFile(err error) bool {
	_, ok := corrupt.As(err)
	return ok && !errors.Is(err, fs.ErrNotExist)
}

// NotEmpty returns the error for a directory that must be empty, but has the given entry.
func NotEmpty(dir, entry string) error {
	return Errorf(ErrInvalidArgument, "%s is not empty (%s, ...): choose a new directory or remove this one", dir, entry)
}

// IsDamagedLog reports whether err is about damaged or torn contents of a log or a manifest.
func IsDamagedLog(err error) bool {
	var torn *record.TornError
	_, corrupted := corrupt.As(err)
	return corrupted || errors.As(err, &torn)
}
