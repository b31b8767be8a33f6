// Package corrupt defines the errors for stored data that cannot be read: Error if the data
// violates its format, and ErrUnsupported if it uses an unknown feature.
//
//	return corrupt.Errorf(name, off, "checksum mismatch: crc32c want %08x got %08x", want, got)
//	...
//	if ce, ok := corrupt.As(err); ok { fmt.Println(ce.File, ce.Offset) }
//
// Corruption is permanent, so callers do not retry an operation that failed with an Error.
package corrupt

import (
	"errors"
	"fmt"
)

// Error reports corrupt data in File. Offset is in bytes from the start of the file, or -1 if the
// problem has no single offset.
type Error struct {
	File   string
	Offset int64
	Err    error
}

// Error returns a message of the form "corruption: FILE at 0xOFFSET: cause".
func (e *Error) Error() string {
	if e.Offset < 0 {
		return fmt.Sprintf("corruption: %s: %v", e.File, e.Err)
	}
	return fmt.Sprintf("corruption: %s at %#x: %v", e.File, e.Offset, e.Err)
}

// Unwrap returns the cause.
func (e *Error) Unwrap() error { return e.Err }

// Errorf returns an *Error whose cause is formatted with fmt.Errorf.
func Errorf(file string, offset int64, format string, args ...any) error {
	return &Error{File: file, Offset: offset, Err: fmt.Errorf(format, args...)}
}

// As returns the first *Error in err's chain.
func As(err error) (*Error, bool) {
	var e *Error
	ok := errors.As(err, &e)
	return e, ok
}
