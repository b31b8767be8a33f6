// Package transfer has the parts that all background copies of a node share: a transport that
// yields to clients, the rate limits, and the measurement of progress.
//
//	m := meters.Start("rebuild", 1)
//	defer m.Stop()
//	m.Add(0.25, bytes) // a quarter of the work is done
//	copies := meters.List()
//
// All types are safe for concurrent use.
package transfer

import (
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
)

const (
	// DefaultRate is the default rate limit of a copy, in bytes per second.
	DefaultRate = 128 << 20
	// Concurrency is the number of ranges that a node copies at once.
	Concurrency = 4
	// rateWindow is the minimum time over which the rate of a long copy is averaged.
	rateWindow = 10 * time.Second
)

// Meters tracks the copies that are running on a node. The zero value uses real time.
type Meters struct {
	Scheduler sched.Scheduler

	mu      sync.Mutex // guards running, and the fields of its elements
	running []*Meter
}

// Meter measures one copy. The size of a copy is rarely known in advance, so the meter extrapolates
// it from the finished share of the work.
type Meter struct {
	all          *Meters
	kind         string
	work, done   float64 // in any unit that is proportional to the data
	bytes        int64
	older, newer sample // the rate is measured from older
}

// sample is the number of bytes that a copy had finished at some time.
type sample struct {
	at    time.Time
	bytes int64
}

func (s *Meters) now() time.Time { return sched.OrSystem(s.Scheduler).Now() }

// Start returns the meter for a copy with the given amount of work. kind is as in api.Copy. The
// caller must call Stop.
func (s *Meters) Start(kind string, work float64) *Meter {
	first := sample{at: s.now()}
	m := &Meter{all: s, kind: kind, work: work, older: first, newer: first}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running = append(s.running, m)
	return m
}

// Add records that some of the work is done, and the size of its keys and values.
func (m *Meter) Add(work float64, bytes int64) {
	now := m.all.now()
	m.all.mu.Lock()
	defer m.all.mu.Unlock()
	m.done += work
	m.bytes += bytes
	if now.Sub(m.newer.at) >= rateWindow {
		m.older, m.newer = m.newer, sample{now, m.bytes}
	}
}

// Stop removes the copy from the list.
func (m *Meter) Stop() {
	m.all.mu.Lock()
	defer m.all.mu.Unlock()
	m.all.running = slices.DeleteFunc(m.all.running, func(o *Meter) bool { return o == m })
}

// List returns the progress of the running copies, oldest first. It leaves api.Copy.Node empty.
func (s *Meters) List() (list []*api.Copy) {
	now := s.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.running {
		c := &api.Copy{Kind: m.kind, BytesDone: uint64(m.bytes)}
		if m.done > 0 {
			c.BytesTotal = uint64(float64(m.bytes) * max(1, m.work/m.done))
		}
		if seconds := now.Sub(m.older.at).Seconds(); seconds > 0 && m.bytes > m.older.bytes {
			c.BytesPerSecond = float64(m.bytes-m.older.bytes) / seconds
			c.SecondsLeft = float64(max(c.BytesTotal, c.BytesDone)-c.BytesDone) / c.BytesPerSecond
		}
		list = append(list, c)
	}
	return list
}
