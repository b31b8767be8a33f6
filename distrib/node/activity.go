package node

import (
	"log/slog"
	"sync"
	"time"
)

// activityLogInterval is the time between two log lines about the same activity.
const activityLogInterval = 30 * time.Second

// activity is the current step of a node's startup or shutdown. Anonymous probes can read it, so
// it must not contain names, paths or errors. It is safe for concurrent use.
type activity struct {
	log *slog.Logger

	mu       sync.Mutex // guards the fields below
	text     string     // empty while the node serves, and once it is closed
	since    time.Time
	reminder *time.Timer
}

// begin is like set, but also logs the step at once.
func (a *activity) begin(text string) {
	a.log.Info(text)
	a.set(text)
}

// set records the current step, and logs it periodically for as long as it lasts.
func (a *activity) set(text string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if text == a.text {
		return
	}
	a.text = text
	a.since = time.Now()
	if a.reminder != nil {
		a.reminder.Stop()
	}
	if text != "" {
		a.reminder = time.AfterFunc(activityLogInterval, a.remind)
	}
}

func (a *activity) remind() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.text != "" {
		a.log.Info(a.text, "elapsed", time.Since(a.since).Round(time.Second))
		a.reminder.Reset(activityLogInterval)
	}
}

func (a *activity) get() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.text
}
