//go:build !unix

package certs

import "io/fs"

// isExposed returns false, because a file's mode does not describe its access rights here.
func isExposed(fs.FileInfo) bool { return false }
