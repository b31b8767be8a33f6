// Package hugepages asks the kernel to back a memory mapping with transparent huge pages, which
// reduces TLB misses and the cost of page table scans.
//
//	b, err := unix.Mmap(-1, 0, n, prot, flags)
//	hugepages.Prefer(b)
//
// The request is only advice. If huge pages are unavailable, the mapping works with ordinary pages.
// The functions are safe for concurrent use.
package hugepages
