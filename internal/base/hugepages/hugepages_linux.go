package hugepages

import "golang.org/x/sys/unix"

// Prefer requests huge pages for the address range of b, which must be page-aligned. The request
// lasts until the range is unmapped. Prefer does not move pages that are already resident.
func Prefer(b []byte) { _ = unix.Madvise(b, unix.MADV_HUGEPAGE) }

// Avoid asks the kernel to create no further huge pages in the address range of b, even if it uses
// them by default. b must be page-aligned.
func Avoid(b []byte) { _ = unix.Madvise(b, unix.MADV_NOHUGEPAGE) }
