package corrupt

import (
	"errors"
	"fmt"
)

// ErrUnsupported matches every error that reports intact data with a feature that Cambium does not
// implement. Such data is not corrupt, and a newer program may be able to read it.
var ErrUnsupported = errors.New("unsupported")

// Unsupportedf returns an error that matches ErrUnsupported. The arguments name the feature.
func Unsupportedf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrUnsupported, fmt.Sprintf(format, args...))
}

// Wrap adds a location to an error from decoding data. The result is an *Error unless err matches
// ErrUnsupported.
func Wrap(file string, offset int64, err error) error {
	if errors.Is(err, ErrUnsupported) {
		return fmt.Errorf("%s: %w", file, err)
	}
	return &Error{File: file, Offset: offset, Err: err}
}
