//go:build !unix

package cache

import "errors"

func mapMemory(int) ([]byte, error) {
	return nil, errors.New("anonymous memory mappings are not supported on this platform")
}

func unmapMemory([]byte) {}
