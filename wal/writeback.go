package wal

import (
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// writebackMeter reports to Options.OnWrite the bytes that the kernel will write for a mapped
// backlog file. The kernel writes a page once for each time that it goes from clean to dirty, and
// any program can make it clean by calling sync. The zero value reports nothing.
type writebackMeter struct {
	opts *Options
	file vfs.File

	// If cachestat(2) works, the meter compares the dirty pages before and after each run.
	off, size, dirtyBefore int64
	// Otherwise it assumes that the kernel writes a page once in each writebackInterval.
	countedAt map[int]time.Time // by slot; nil if cachestat works
}

// writebackInterval is the time after which Linux writes a dirty page by default.
const writebackInterval = 30 * time.Second

// newWritebackMeter returns the meter of a file whose salt has just been written.
func newWritebackMeter(file vfs.File, opts *Options) writebackMeter {
	m := writebackMeter{opts: opts, file: file}
	if vfs.DirtyBytes(file, 0, saltBytes) == 0 {
		m.countedAt = map[int]time.Time{}
	}
	return m
}

// startRun is called before the first write to a run of n slots.
func (m *writebackMeter) startRun(first, n int) {
	if m.countedAt != nil {
		m.estimate(first, n)
	} else if m.file != nil {
		m.endRun()
		m.off, m.size = saltBytes+int64(first)*slotBytes, int64(n)*slotBytes
		m.dirtyBefore = vfs.DirtyBytes(m.file, m.off, m.size)
	}
}

// endRun reports the pages that the current run has made dirty.
func (m *writebackMeter) endRun() {
	if m.size == 0 {
		return
	}
	if added := vfs.DirtyBytes(m.file, m.off, m.size) - m.dirtyBefore; added > 0 {
		m.opts.OnWrite(added)
	}
}

func (m *writebackMeter) estimate(first, n int) {
	now := m.opts.Now()
	for slot := first; slot < first+n; slot++ {
		if now.Sub(m.countedAt[slot]) >= writebackInterval {
			m.countedAt[slot] = now
			m.opts.OnWrite(slotBytes)
		}
	}
}
