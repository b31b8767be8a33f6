package clockoffset

import (
	"context"
	"log/slog"
	"time"
)

// Offset is the measured offset of a peer's clock.
type Offset struct {
	Node uint64
	// Ahead is the peer's clock minus the local one, give or take Uncertainty.
	Ahead, Uncertainty time.Duration
	// Skewed means that the peer has found its own clock to be wrong.
	Skewed bool
}

// Offsets returns the offsets of the sampled peers that have answered recently.
func (m *Monitor) Offsets() (list []Offset) {
	_, own, now := m.read()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range m.estimator.samples {
		half := (s.clock.high - s.clock.low) / 2
		if now-s.sent <= sampleTTL {
			list = append(list, Offset{Node: s.node, Ahead: s.clock.low + half - own, Uncertainty: half, Skewed: s.skewed})
		}
	}
	return list
}

// MaxOffset returns Options.MaxOffset, or its default.
func (m *Monitor) MaxOffset() time.Duration { return m.opts.MaxOffset }

// The log messages for the states of the clock.
const (
	logAgrees   = "this node's clock agrees with the other nodes' clocks again"
	logSkewed   = "this node's clock is wrong; it stops coordinating requests and reaping until the clock is corrected"
	logDisputed = "clocks differ by more than max-clock-offset; check time synchronization, and see kvctl cluster status"
)

// log writes a line if the state of the clock has changed since the last one.
func (m *Monitor) log(d *decision) {
	level, message := slog.LevelInfo, logAgrees
	switch {
	case d.verdict.skewed():
		level, message = slog.LevelError, logSkewed
	case d.disagree > 0 || d.median.distance(d.own) > m.opts.MaxOffset:
		level, message = slog.LevelWarn, logDisputed
	case d.peers == 0:
		return
	}
	m.mu.Lock()
	changed := m.logged != message
	m.logged = message
	m.mu.Unlock()
	if !changed {
		return
	}
	var largest Offset
	for _, o := range m.Offsets() {
		if o.Ahead.Abs() >= largest.Ahead.Abs() {
			largest = o
		}
	}
	m.opts.Logger.Log(context.Background(), level, message, "sampled", d.peers, "disagree", d.disagree,
		"largest_peer_offset", largest.Ahead.Round(time.Millisecond), "limit", m.opts.MaxOffset)
}
