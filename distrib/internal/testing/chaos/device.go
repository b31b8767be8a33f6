package chaos

import (
	"errors"
	"path/filepath"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/vfs"
)

const (
	// Each deviceEvery a page is written and synced as nodes write their logs. Where that takes longer than standstill, the device, or the
	// whole machine, did nothing for it meanwhile.
	probeInterval  = 10 * time.Millisecond
	stallThreshold = 30 * time.Millisecond
	pageBytes      = 4096
)

// span is a time since the load began.
type span struct{ from, to time.Duration }

// diskProbe watches the device that all nodes of a run share, since none can promise a write while that stands still.
type diskProbe struct {
	file   vfs.File
	began  time.Time
	quit   chan struct{}
	done   sync.WaitGroup
	stalls []span // when it stood still; for others once it was closed
	err    error  // likewise
}

// startDiskProbe watches the device of dir. Times count from began.
func startDiskProbe(dir string, began time.Time) (*diskProbe, error) {
	f, err := vfs.OS(nil).Create(filepath.Join(dir, "device"), vfs.Direct)
	if err != nil {
		return nil, err
	}
	if err := f.Preallocate(pageBytes); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	d := &diskProbe{file: f, began: began, quit: make(chan struct{})}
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
		from := time.Since(d.began)
		if _, err := d.file.WriteAt(page, 0); err != nil {
			d.err = err
			return
		}
		if d.err = d.file.Sync(); d.err != nil {
			return
		}
		if to := time.Since(d.began); to-from > stallThreshold {
			d.stalls = append(d.stalls, span{from, to})
		}
	}
}

// close ends the watch and returns when the device stood still.
func (d *diskProbe) close() ([]span, error) {
	close(d.quit)
	d.done.Wait()
	return d.stalls, errors.Join(d.err, d.file.Close())
}

// excluding is how much of s lies in none of spans, which are in order.
func (s span) excluding(spans []span) time.Duration {
	left := s.to - s.from
	for _, o := range spans {
		left -= max(0, min(s.to, o.to)-max(s.from, o.from))
	}
	return left
}
