package chaos

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

const (
	// The probe writes and syncs one page every probeInterval, the way a node writes its WAL. If
	// that takes longer than stallThreshold, the disk or the whole machine has stalled.
	probeInterval  = 10 * time.Millisecond
	stallThreshold = 30 * time.Millisecond
	pageBytes      = 4096
)

// span is a time interval, measured from the start of the load.
type span struct{ from, to time.Duration }

// diskProbe detects stalls of the disk that all nodes share. No node can make a write durable
// during a stall, so the report also shows the clients' gaps with stalls excluded.
type diskProbe struct {
	file   vfs.File
	start  time.Time
	quit   chan struct{}
	done   sync.WaitGroup
	stalls []span // owned by the watch goroutine until close returns
	err    error  // owned by the watch goroutine until close returns
}

// startDiskProbe starts probing the disk that holds dir. It measures times from start.
func startDiskProbe(dir string, start time.Time) (*diskProbe, error) {
	name := filepath.Join(dir, "device")
	_ = os.Remove(name) // an earlier run may have left it
	f, err := vfs.OS(nil).Create(name, vfs.Direct)
	if err != nil {
		return nil, err
	}
	if err := f.Preallocate(pageBytes); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	d := &diskProbe{file: f, start: start, quit: make(chan struct{})}
	d.done.Go(d.watch)
	return d, nil
}

func (d *diskProbe) watch() {
	page := vfs.AlignedBuffer(pageBytes)
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for {
		select {
		case <-d.quit:
			return
		case <-tick.C:
		}
		from := time.Since(d.start)
		if _, err := d.file.WriteAt(page, 0); err != nil {
			d.err = err
			return
		}
		if d.err = d.file.Sync(); d.err != nil {
			return
		}
		if to := time.Since(d.start); to-from > stallThreshold {
			d.stalls = append(d.stalls, span{from, to})
		}
	}
}

// close stops the probe and returns the stalls that it detected.
func (d *diskProbe) close() ([]span, error) {
	close(d.quit)
	d.done.Wait()
	return d.stalls, errors.Join(d.err, d.file.Close())
}

// excluding returns the length of s minus its overlap with spans, which must be disjoint.
func (s span) excluding(spans []span) time.Duration {
	left := s.to - s.from
	for _, o := range spans {
		left -= max(0, min(s.to, o.to)-max(s.from, o.from))
	}
	return left
}
