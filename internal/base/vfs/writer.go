package vfs

import (
	"errors"
	"fmt"
)

// writeUnit is the minimum alignment of a SequentialWriter's direct writes. Writing whole file
// system blocks saves the kernel from reading a block first or serializing writes to it.
const writeUnit = 4096

var errWriterDone = errors.New("the writer has already been finished or aborted")

// WriterOptions configures a SequentialWriter. The zero value selects the defaults.
type WriterOptions struct {
	// BufferBytes is the size of each write to the file. The default is 1 MiB. A writer holds up to
	// two buffers of this size.
	BufferBytes int
	// Preallocate is the number of bytes to reserve before the first write. Finish frees the unused
	// part. The writer ignores a failure to preallocate.
	Preallocate int64
	// OnWrite, if non-nil, is called after each write to the file with the number of bytes written,
	// including padding. Calls never overlap, but may come from a background goroutine.
	OnWrite func(n int)
	// BytesPerSync, if positive, makes the writer sync the file each time it has written that many
	// bytes. This shortens the final sync in Finish.
	BytesPerSync int64
}

// SequentialWriter writes a new file from start to end. It uses two aligned buffers, writing one in
// the background while the caller fills the other. The caller must end with Finish or Abort, both
// of which close the file. A SequentialWriter is not safe for concurrent use.
//
// Errors are sticky: after the first one, every later call returns it. Until Finish returns nil,
// the file is not durable, may hold any part of the data, and may be longer than the data.
type SequentialWriter struct {
	file File
	opts WriterOptions
	unit int64 // alignment of writes to the file

	buf   []byte // the buffer being filled; buf[0] goes to file offset start
	used  int
	start int64
	spare []byte // the other buffer; reusable once no write is in flight
	err   error
	done  bool

	inFlight bool       // a background write is running
	result   chan error // result of the background write, which owns the fields below until then

	written  int64 // bytes written to the file, including padding
	unsynced int64 // bytes written since the last sync
	started  bool
}

// NewSequentialWriter returns a writer that takes ownership of f and writes from offset 0,
// overwriting any existing contents.
func NewSequentialWriter(f File, o WriterOptions) *SequentialWriter {
	if o.BufferBytes <= 0 {
		o.BufferBytes = 1 << 20
	}
	unit := int64(1)
	if f.Direct() {
		unit = max(writeUnit, int64(f.Alignment()))
	}
	o.BufferBytes = int(roundUp(int64(o.BufferBytes), max(unit, writeUnit)))
	return &SequentialWriter{file: f, opts: o, unit: unit}
}

// Write appends p to the file and does not retain it. It returns len(p) unless there is an error.
func (w *SequentialWriter) Write(p []byte) (int, error) {
	if w.err != nil {
		return 0, w.err
	}
	if w.buf == nil && len(p) > 0 {
		w.buf = GetBuffer(w.opts.BufferBytes)
	}
	total := len(p)
	for len(p) > 0 {
		n := copy(w.buf[w.used:], p)
		w.used += n
		p = p[n:]
		if w.used == len(w.buf) {
			if err := w.startWrite(w.used); err != nil {
				return total - len(p), err
			}
		}
	}
	return total, nil
}

// Offset returns the number of bytes appended so far, which is the file's size after Finish.
func (w *SequentialWriter) Offset() int64 { return w.start + int64(w.used) }

// Flush writes the buffered data and waits for the write, but does not sync. With direct I/O, a
// final partial block (usually less than 4 KiB) stays in the buffer.
func (w *SequentialWriter) Flush() error {
	if w.err != nil {
		return w.err
	}
	if n := int(roundDown(int64(w.used), w.unit)); n > 0 {
		if err := w.startWrite(n); err != nil {
			return err
		}
	}
	return w.waitForWrite()
}

// Finish writes the remaining data, truncates the file to Offset bytes, syncs it and closes it. It
// closes the file even if it fails. The file's directory entry is durable only after FS.SyncDir.
func (w *SequentialWriter) Finish() error {
	if w.done {
		return w.err
	}
	err := w.writeTailAndSync()
	if closeErr := w.file.Close(); err == nil && closeErr != nil {
		err = closeErr
	}
	w.release(err)
	return err
}

// Abort closes the file without syncing it. The caller should remove the file. After Finish, Abort
// does nothing.
func (w *SequentialWriter) Abort() error {
	if w.done {
		return nil
	}
	_ = w.waitForWrite() // the file is being discarded, so a write error is irrelevant
	err := w.file.Close()
	w.release(nil)
	return err
}

// writeTailAndSync writes the last chunk, truncates padding and preallocated space, and syncs.
func (w *SequentialWriter) writeTailAndSync() error {
	if err := w.waitForWrite(); err != nil {
		return err
	}
	size := w.Offset()
	if w.used > 0 {
		padded := int(roundUp(int64(w.used), w.unit))
		clear(w.buf[w.used:padded])
		if err := w.setErr(w.writeChunk(w.buf[:padded], w.start)); err != nil {
			return err
		}
	}
	if size != w.written || w.opts.Preallocate > 0 {
		if err := w.setErr(w.file.Truncate(size)); err != nil {
			return err
		}
	}
	return w.setErr(w.file.Sync())
}

// release returns the buffers to the pool and makes all later writes fail.
func (w *SequentialWriter) release(err error) {
	w.start, w.used = w.Offset(), 0
	PutBuffer(w.buf)
	PutBuffer(w.spare)
	w.buf, w.spare, w.done = nil, nil, true
	w.err = err
	if err == nil {
		w.err = fmt.Errorf("write %s: %w", w.file.Name(), errWriterDone)
	}
}

// startWrite waits for the previous background write, then starts writing the first n bytes of the
// buffer. It switches to the other buffer and copies the remaining bytes to its start.
func (w *SequentialWriter) startWrite(n int) error {
	if err := w.waitForWrite(); err != nil {
		return err
	}
	next := w.spare
	if next == nil {
		next = GetBuffer(w.opts.BufferBytes)
	}
	chunk, off := w.buf, w.start
	w.used = copy(next, chunk[n:w.used])
	w.start += int64(n)
	w.buf, w.spare = next, chunk // chunk is not reused until its write completes
	if w.result == nil {
		w.result = make(chan error, 1)
	}
	w.inFlight = true
	go func() { w.result <- w.writeChunk(chunk[:n], off) }()
	return nil
}

// waitForWrite waits for the background write, if any, and returns the sticky error.
func (w *SequentialWriter) waitForWrite() error {
	if w.inFlight {
		w.inFlight = false
		_ = w.setErr(<-w.result) // returned below
	}
	return w.err
}

// writeChunk writes p to the file, and syncs if BytesPerSync requires it.
func (w *SequentialWriter) writeChunk(p []byte, off int64) error {
	if !w.started {
		w.started = true
		if w.opts.Preallocate > 0 {
			_ = w.file.Preallocate(w.opts.Preallocate) // only a hint; the write will report a full disk
		}
	}
	n, err := w.file.WriteAt(p, off)
	w.written += int64(n)
	w.unsynced += int64(n)
	if n > 0 && w.opts.OnWrite != nil {
		w.opts.OnWrite(n)
	}
	if err != nil {
		return err
	}
	if w.opts.BytesPerSync > 0 && w.unsynced >= w.opts.BytesPerSync {
		w.unsynced = 0
		return w.file.Sync()
	}
	return nil
}

// setErr records err if it is the first error, and returns the first error.
func (w *SequentialWriter) setErr(err error) error {
	if w.err == nil {
		w.err = err
	}
	return w.err
}
