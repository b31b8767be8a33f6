package sstable

import (
	"sync"
	"time"
)

// WarmUpLimiter limits the large reads with which Readers fill a cache that has space. Only one of
// them runs at a time, and other misses read a single block without waiting. The limiter counts
// time rather than bytes, so prefetching slows down when the disk or the CPUs are busy.
//
// It is safe for concurrent use. The zero value makes no pauses.
type WarmUpLimiter struct {
	// PauseFactor is the pause after a large read, as a multiple of the time that it took to read
	// and cache the blocks. It must not change after the first use.
	PauseFactor int

	mu       sync.Mutex // held during a large read; guards pauseEnd
	pauseEnd time.Time
}

// try calls read if the limiter allows a large read now. A nil limiter allows all.
func (l *WarmUpLimiter) try(read func()) {
	if l == nil {
		read()
		return
	}
	if !l.mu.TryLock() {
		return
	}
	defer l.mu.Unlock()
	start := time.Now()
	if start.Before(l.pauseEnd) {
		return
	}
	read()
	l.pauseEnd = start.Add(time.Since(start) * time.Duration(1+l.PauseFactor))
}
