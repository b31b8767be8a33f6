// Package history keeps a node's samples of the last hour and its recent events, for the console.
//
//	r := history.NewRecorder(name, path)
//	err := r.Start(now, stoppedCleanly, release) // loads the file, and records the outage
//	r.Observe(now, problems)                     // every second
//	r.Measure(now, readCounters)                 // every second
//	err = r.Save()                               // in another goroutine, because the disk may hang
//
// A node records only its own observations and sends no messages. Timeline combines the events of
// several nodes, and so finds the cause of an outage. Times are the cluster's, in Unix
// milliseconds.
//
// # File format
//
// Each line is a JSON object with a sample or an event. An event replaces an earlier one with the
// same node, kind and start. Appends are not synced, and the reader skips damaged lines.
//
// Only one goroutine at a time may call Save. The other methods are safe for concurrent use.
package history

import (
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

const (
	// Retention is the age at which a sample is dropped.
	Retention = time.Hour
	// Interval is the time between two samples.
	Interval = 2 * time.Second
	// minPause is the shortest gap between two calls of Observe that counts as a pause.
	minPause = 2500 * time.Millisecond
	// maxOngoing limits the ongoing events of one kind, since a whole zone may fail at once.
	maxOngoing = 32
)

// Recorder holds the history of one node.
type Recorder struct {
	node string
	file file // only Start and Save use it

	mu       sync.Mutex // guards the fields below; never held during I/O
	samples  []Sample   // oldest first
	events   []Event    // oldest first
	unsaved  []line     // at most maxUnsaved
	observed time.Time  // of the latest call of Observe, by the monotonic clock
	measured time.Time  // of counters, likewise
	counters Counters
}

// NewRecorder returns an empty history of the named node, which is saved in the file at path.
func NewRecorder(node, path string) *Recorder { return &Recorder{node: node, file: file{path: path}} }

// Start loads the history of the node's earlier runs, and records the time since their last entry
// as an outage. The recorder is usable even if Start returns an error.
func (r *Recorder) Start(now int64, stoppedCleanly bool, release string) error {
	lines, err := r.file.read()
	r.mu.Lock()
	defer r.mu.Unlock()
	last := int64(0)
	for _, l := range lines {
		r.apply(l)
		last = min(now, max(last, l.Sample.Millis, l.Event.From, l.Event.To))
	}
	for i, e := range r.events {
		if e.ongoing() {
			r.events[i].To = last
		}
	}
	e := Event{Node: r.node, Kind: Stopped, From: last, To: now, Detail: "the node shut down cleanly, and came back with release " + release}
	if last == 0 {
		e.Kind, e.From, e.Detail = Started, now, "the node started with release "+release+" and no earlier history"
	} else if !stoppedCleanly {
		e.Kind, e.Severity = Crashed, health.Critical
		e.Detail = "the process ended without a clean shutdown, as after a kill, a panic or a power loss, and came back with release " + release
	}
	r.record(line{Event: e})
	return err
}

// Observe begins an event for each new problem, and ends the events whose problems are gone.
func (r *Recorder) Observe(now int64, problems []health.Problem) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if gap := time.Since(r.observed); gap >= minPause && !r.observed.IsZero() {
		r.record(line{Event: Event{
			Node: r.node, Kind: Paused, Severity: health.Warning, From: now - gap.Milliseconds(), To: now,
			Detail: "the process did not run: it was suspended, or starved of CPU or memory",
		}})
	}
	r.observed = time.Now()
	unrecorded, ongoing := map[subject]bool{}, map[health.Kind]int{}
	for _, p := range problems {
		unrecorded[subject{p.Node, p.Kind}] = r.isEvent(p)
	}
	for _, e := range r.events {
		if e.ongoing() && unrecorded[e.subject()] {
			delete(unrecorded, e.subject())
			ongoing[e.Kind]++
		} else if e.ongoing() {
			e.To = max(now, e.From)
			r.record(line{Event: e})
		}
	}
	for _, p := range problems {
		e := Event{Node: p.Node, Kind: p.Kind, Severity: p.Severity, From: now, Detail: p.Detail[:min(len(p.Detail), maxDetailBytes)]}
		if unrecorded[e.subject()] && (ongoing[e.Kind] < maxOngoing || e.Node == r.node) {
			delete(unrecorded, e.subject())
			ongoing[e.Kind]++
			r.record(line{Event: e})
		}
	}
}

// isEvent omits the symptoms on other nodes, because one failure can cause them on every node.
func (r *Recorder) isEvent(p health.Problem) bool {
	return p.Severity > health.Notice && p.Kind != health.NotServing && (p.Node == "" || p.Node == r.node || !p.Kind.IsSymptom())
}

// Measure records a sample if one is due, and calls read only then.
func (r *Recorder) Measure(now int64, read func() Counters) {
	now -= now % Interval.Milliseconds()
	r.mu.Lock()
	due := len(r.samples) == 0 || r.samples[len(r.samples)-1].Millis != now
	r.mu.Unlock()
	if !due {
		return
	}
	counters := read()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.measured.IsZero() {
		r.record(line{Sample: sampleOf(now, time.Since(r.measured), r.counters, counters)})
	}
	r.measured, r.counters = time.Now(), counters
}

// record applies l and queues it for Save. The caller must hold r.mu.
func (r *Recorder) record(l line) {
	r.apply(l)
	if len(r.unsaved) < maxUnsaved {
		r.unsaved = append(r.unsaved, l)
	}
}

// apply adds l to the history in memory. The caller must hold r.mu.
func (r *Recorder) apply(l line) {
	if s := l.Sample; s.Elapsed > 0 { // it also replaces later samples, if the clock was set back
		r.samples = append(r.samples[r.indexAt(s.Millis-Retention.Milliseconds()):r.indexAt(s.Millis)], s)
	}
	if l.Event.Kind == "" {
		return
	}
	if i := slices.IndexFunc(r.events, func(e Event) bool { return e.From == l.Event.From && e.subject() == l.Event.subject() }); i >= 0 {
		r.events[i] = l.Event
	} else {
		r.events = trim(append(r.events, l.Event))
	}
}

// Events returns the recorded events, oldest first.
func (r *Recorder) Events() []Event {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.events)
}
