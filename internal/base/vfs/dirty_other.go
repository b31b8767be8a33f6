//go:build !linux

package vfs

// DirtyBytes returns 0, because only Linux reports the pages that wait for writeback.
func DirtyBytes(File, int64, int64) int64 { return 0 }
