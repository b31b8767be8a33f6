package cli

import (
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/term"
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
	done  atomic.Int64           // position passed to At, plus 1; 0 if At was never called
	total atomic.Int64           // 0 if unknown
	shown atomic.Pointer[string] // the line that Show has set, or nil

	stop chan struct{}
	once sync.Once
	wg   sync.WaitGroup
}

const progressWidth = 28

// NewProgress starts a bar on w for total items. unit is the plural noun for an item, and a total
// of 0 means unknown. The unit "bytes" is formatted with Bytes. NewProgress returns nil if w is not
// a terminal. The caller must call Finish.
func NewProgress(w io.Writer, label, unit string, total int64) *Progress {
	f, _ := w.(*os.File)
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
				width, _, _ := term.GetSize(int(f.Fd())) // 0 if unknown
				io.WriteString(p.w, "\r"+fit(p.line(), width)+"\x1b[K")
			case <-p.stop:
				return
			}
		}
	})
	return p
}

// fit cuts line to the width of a terminal, because a line that has wrapped cannot be redrawn.
func fit(line string, width int) string {
	if runes := []rune(line); width > 0 && len(runes) >= width {
		return string(runes[:width-1])
	}
	return line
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

// Show replaces the bar with a shorter one at done out of total, followed by text. Use it
// instead of Add and At if the caller knows the rate and the remaining time.
func (p *Progress) Show(label string, done, total int64, text string) {
	if p != nil {
		p.shown.Store(new(label + gauge(done, total, progressWidth/2) + "  " + text))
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

// gauge returns the drawing and the percentage of a bar, or "" if the total is unknown.
func gauge(done, total int64, width int) string {
	if total <= 0 {
		return ""
	}
	fraction := min(1, float64(done)/float64(total))
	full := int(fraction * float64(width))
	return fmt.Sprintf("  [%s%s] %3.0f %%", strings.Repeat("#", full), strings.Repeat("-", width-full), 100*fraction)
}

// line returns the current text of the bar.
func (p *Progress) line() string {
	if shown := p.shown.Load(); shown != nil {
		return *shown
	}
	items := p.items.Load()
	done, total := p.done.Load()-1, p.total.Load()
	if done < 0 {
		done = items
	}
	elapsed := p.now().Sub(p.start)
	var b strings.Builder
	b.WriteString(p.label + gauge(done, total, progressWidth))
	if total == 0 && items == 0 {
		fmt.Fprintf(&b, "  %s", elapsed.Round(time.Second))
		return b.String()
	}
	format, unit := Count, " "+p.unit
	if p.unit == "bytes" {
		format, unit = Bytes, ""
	}
	fmt.Fprintf(&b, "  %s%s", format(items), unit)
	if s := elapsed.Seconds(); s > 0 && items > 0 {
		fmt.Fprintf(&b, "  %s/s", format(int64(float64(items)/s)))
		if total > 0 && done > 0 {
			left := time.Duration(float64(elapsed) * float64(max(0, total-done)) / float64(done))
			fmt.Fprintf(&b, "  ETA %s", left.Round(time.Second))
		}
	}
	return b.String()
}
