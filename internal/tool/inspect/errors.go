package inspect

import (
	"errors"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

// fileError adds an engine sentinel, kind, to the chain of err without changing its message.
type fileError struct {
	err, kind error
}

func (e *fileError) Error() string   { return e.err.Error() }
func (e *fileError) Unwrap() []error { return []error{e.err, e.kind} }

// classify adds engine.ErrCorruption or engine.ErrUnsupported to the chain of an error from a file
// format package, if one of them applies.
func classify(err error) error {
	if err == nil || errors.Is(err, engine.ErrCorruption) || errors.Is(err, engine.ErrUnsupported) {
		return err
	}
	if _, ok := corrupt.As(err); ok {
		return &fileError{err, engine.ErrCorruption}
	}
	if isUnsupported(err) {
		return &fileError{err, engine.ErrUnsupported}
	}
	return err
}

func isUnsupported(err error) bool { return errors.Is(err, corrupt.ErrUnsupported) }
