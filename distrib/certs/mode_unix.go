//go:build unix

package certs

import (
	"io/fs"
	"syscall"
)

// isExposed reports whether other users have access to a private key. A key that root owns may be
// readable by its group, because that is how Kubernetes passes a secret to an unprivileged process.
// PostgreSQL has the same rule.
func isExposed(key fs.FileInfo) bool {
	forbidden := fs.FileMode(0o077)
	if stat, ok := key.Sys().(*syscall.Stat_t); ok && stat.Uid == 0 {
		forbidden = 0o037
	}
	return key.Mode().Perm()&forbidden != 0
}
