package core

import "errors"

// ErrInvalidConfig matches the errors that a restart with the same settings cannot fix.
var ErrInvalidConfig = errors.New("invalid configuration")

// InvalidConfig returns an error that wraps err, has its message, and matches ErrInvalidConfig.
func InvalidConfig(err error) error { return configError{err} }

type configError struct{ error }

func (e configError) Is(target error) bool { return target == ErrInvalidConfig }
func (e configError) Unwrap() error        { return e.error }
