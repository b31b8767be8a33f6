package vfs

import (
	"errors"
	"fmt"
	"runtime/debug"

	"golang.org/x/sys/unix"
)

// Map returns a File like f whose WriteAt needs no system call, because it copies to a shared
// mapping of the first size bytes. The kernel keeps the data if the process is killed. The caller
// must write only below size, to space that Preallocate has reserved.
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

type mappedFile struct {
	*osFile
	data []byte
}

// WriteAt turns a fault into an error. The kernel raises one if it cannot read or allocate a page.
func (m *mappedFile) WriteAt(p []byte, off int64) (n int, err error) {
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
