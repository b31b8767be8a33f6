package cli

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Progress draws a progress bar with the rate and the estimated remaining time on a terminal. A nil
// *Progress is valid and draws nothing. The methods are safe for concurrent use.
//
//	p := cli.NewProgress(os.Stderr, "load", "pairs", total)
//	p.Add(1)
//	p.Finish()
type Progress struct {
	w     io.Writer
	label string
	unit  string
	start time.Time
	now   func() time.Time

	items atomic.Int64
	done  atomic.Int64 // position passed to At, plus 1; 0 if At was never called
	total atomic.Int64 // 0 if unknown

	stop chan struct{}
	once sync.Once
	wg   sync.WaitGroup
}

const progressWidth = 28

// NewProgress starts a bar on f for total items. unit is the plural noun for an item, and a total
// of 0 means unknown. NewProgress returns nil if f is not a terminal. The caller must call Finish.
func NewProgress(f *os.File, label, unit string, total int64) *Progress {
	if f == nil || !IsTerminal(f) {
		return nil
	}
	p := newProgress(f, label, unit, total, time.Now)
	p.wg.Go(func() {
		tick := time.NewTicker(200 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				io.WriteString(p.w, "\r"+p.line()+"\x1b[K")
			case <-p.stop:
				return
			}
		}
	})
	return p
}

func newProgress(w io.Writer, label, unit string, total int64, now func() time.Time) *Progress {
	p := &Progress{w: w, label: label, unit: unit, start: now(), now: now, stop: make(chan struct{})}
	p.total.Store(total)
	return p
}

// Add records that n more items are complete.
func (p *Progress) Add(n int64) {
	if p != nil {
		p.items.Add(n)
	}
}

// At sets the bar to done out of total, in any unit. Use it if the number of items is not known in
// advance but another measure is, such as the bytes read from an input file.
func (p *Progress) At(done, total int64) {
	if p != nil {
		p.done.Store(done + 1)
		p.total.Store(total)
	}
}

// Finish erases the bar. It may be called more than once.
func (p *Progress) Finish() {
	if p == nil {
		return
	}
	p.once.Do(func() {
		close(p.stop)
		p.wg.Wait()
		io.WriteString(p.w, "\r\x1b[K")
	})
}

// line returns the current text of the bar.
func (p *Progress) line() string {
	items := p.items.Load()
	done, total := p.done.Load()-1, p.total.Load()
	if done < 0 {
		done = items
	}
	elapsed := p.now().Sub(p.start)
	var b strings.Builder
	b.WriteString(p.label)
	if total > 0 {
		fraction := min(1, float64(done)/float64(total))
		full := int(fraction * progressWidth)
		fmt.Fprintf(&b, "  [%s%s] %3.0f %%", strings.Repeat("#", full), strings.Repeat("-", progressWidth-full), 100*fraction)
	}
	if total == 0 && items == 0 {
		fmt.Fprintf(&b, "  %s", elapsed.Round(time.Second))
		return b.String()
	}
	fmt.Fprintf(&b, "  %s %s", Count(items), p.unit)
	if s := elapsed.Seconds(); s > 0 && items > 0 {
		fmt.Fprintf(&b, "  %s/s", Count(int64(float64(items)/s)))
		if total > 0 && done > 0 {
			left := time.Duration(float64(elapsed) * float64(max(0, total-done)) / float64(done))
			fmt.Fprintf(&b, "  ETA %s", left.Round(time.Second))
		}
	}
	return b.String()
}
