//go:build cgo

package sysinfo

// Cgo reports whether the binary was built with cgo.
const Cgo = true
