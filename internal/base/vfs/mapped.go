package vfs

import (
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"golang.org/x/sys/unix"
)

// Map returns a File like f whose WriteAt rarely needs a system call, because it copies to a shared
// mapping of the first size bytes. The kernel keeps the data if the process is killed. The caller
// must write only below size, to space that Preallocate has reserved, and not concurrently.
//
// Map returns f itself if f is not a file of the operating system, or cannot be mapped.
func Map(f File, size int) File {
	file, ok := f.(*osFile)
	if !ok {
		return f
	}
	m := &mappedFile{osFile: file}
	if err := control(file.file, func(fd int) (err error) {
		m.data, err = unix.Mmap(fd, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		return err
	}); err != nil {
		return f
	}
	// Readahead would make pages resident that may never be written.
	_ = unix.Madvise(m.data, unix.MADV_RANDOM)
	return m
}

// A store to the mapping of a frozen file system blocks in a page fault. Go cannot preempt a
// goroutine there, so the next garbage collection would stop the whole program. A system call
// blocks only its caller.
//
// Linux freezes a file system in stages. It first blocks system calls that write, and blocks page
// faults one RCU grace period later, which takes milliseconds. A system call that succeeds
// therefore grants a short lease, during which stores do not block. The protection fails if the
// kernel deschedules the thread for that long between the check of the lease and the store.
const (
	mappingLease = 500 * time.Microsecond
	// maxStore is the number of bytes that one check of the lease covers.
	maxStore = 64 << 10
)

type mappedFile struct {
	*osFile
	data       []byte
	leaseStart time.Time // the start of the last system call that succeeded
}

// WriteAt stores p in the mapping, and renews the lease with a system call whenever it has expired.
func (m *mappedFile) WriteAt(p []byte, off int64) (n int, err error) {
	for n < len(p) && err == nil {
		var written int
		part := p[n:min(len(p), n+maxStore)]
		at := off + int64(n)
		if time.Since(m.leaseStart) < mappingLease {
			written, err = m.store(part, at)
		} else {
			written, err = m.renewLease(part, at)
		}
		n += written
	}
	return n, err
}

func (m *mappedFile) renewLease(p []byte, off int64) (int, error) {
	start := time.Now()
	n, err := m.osFile.WriteAt(p, off)
	if err == nil {
		m.leaseStart = start
	}
	return n, err
}

// store turns a fault into an error. The kernel raises one if it cannot read or allocate a page.
func (m *mappedFile) store(p []byte, off int64) (n int, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if fault := recover(); fault != nil {
			err = pathError("write", m.Name(), fmt.Errorf("%v", fault))
		}
	}()
	return copy(m.data[off:int(off)+len(p)], p), nil
}

func (m *mappedFile) Close() error {
	data := m.data
	m.data = nil
	return errors.Join(unix.Munmap(data), m.osFile.Close())
}
