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
	deviceEvery = 10 * time.Millisecond
	standstill  = 30 * time.Millisecond
	pageBytes   = 4096
)

// span is a time since the load began.
type span struct{ from, to time.Duration }

// device watches the device that all nodes of a run share, since none can promise a write while that stands still.
type device struct {
	file  vfs.File
	began time.Time
	quit  chan struct{}
	done  sync.WaitGroup
	still []span // when it stood still; for others once it was closed
	err   error  // likewise
}

// watchDevice watches the device of dir. Times count from began.
func watchDevice(dir string, began time.Time) (*device, error) {
	f, err := vfs.OS(nil).Create(filepath.Join(dir, "device"), vfs.Direct)
	if err != nil {
		return nil, err
	}
	if err := f.Preallocate(pageBytes); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	d := &device{file: f, began: began, quit: make(chan struct{})}
	d.done.Go(d.watch)
	return d, nil
}

func (d *device) watch() {
	page := vfs.AlignedBuffer(pageBytes)
	tick := time.NewTicker(deviceEvery)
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
		if to := time.Since(d.began); to-from > standstill {
			d.still = append(d.still, span{from, to})
		}
	}
}

// close ends the watch and returns when the device stood still.
func (d *device) close() ([]span, error) {
	close(d.quit)
	d.done.Wait()
	return d.still, errors.Join(d.err, d.file.Close())
}

// without is how much of s lies in none of spans, which are in order.
func (s span) without(spans []span) time.Duration {
	left := s.to - s.from
	for _, o := range spans {
		left -= max(0, min(s.to, o.to)-max(s.from, o.from))
	}
	return left
}
