//go:build !linux

package cli

import "os"

// IsBrokenPipe reports whether f may be a pipe whose reader has closed it. This system offers no
// way to check, so the result is always true.
func IsBrokenPipe(*os.File) bool { return true }
