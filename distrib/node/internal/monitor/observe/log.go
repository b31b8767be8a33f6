package observe

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"
)

const (
	// Each message may be logged logBurst times per logWindow.
	logBurst, logWindow = 10, time.Minute
	// maxLogKeys bounds the number of messages that are tracked. Further ones share one limit.
	maxLogKeys = 1000
	// auditKey is the attribute that exempts a record from the limit.
	auditKey = "audit"
)

// LogLimiter limits how often a node repeats a log message. The zero value is ready to use.
//
// Two records repeat a message if they have the same level and the same text apart from digits.
// Their attributes do not matter. The first record after a gap reports the gap's size in the
// attribute "suppressed". Debug records and records with an attribute "audit" are never dropped.
type LogLimiter struct {
	suppressed atomic.Uint64

	mu     sync.Mutex // guards counts
	counts map[logKey]*logCount
}

type logKey struct {
	level   slog.Level
	message string
}

type logCount struct {
	since              time.Time // start of the current window
	logged, suppressed int
}

// Wrap returns a logger that writes to l within the limit.
func (m *LogLimiter) Wrap(l *slog.Logger) *slog.Logger {
	return slog.New(limitedHandler{Handler: l.Handler(), limiter: m})
}

// Suppressed returns the number of records that have been dropped.
func (m *LogLimiter) Suppressed() uint64 { return m.suppressed.Load() }

// admit reports whether to log r, and how many like it were dropped since the last one.
func (m *LogLimiter) admit(r slog.Record) (ok bool, suppressed int) {
	key := logKey{r.Level, strings.Map(func(c rune) rune {
		if unicode.IsDigit(c) {
			return -1
		}
		return c
	}, r.Message)}
	now := time.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.counts[key] == nil && len(m.counts) >= maxLogKeys {
		maps.DeleteFunc(m.counts, func(_ logKey, c *logCount) bool { return now.Sub(c.since) >= logWindow })
		if len(m.counts) >= maxLogKeys {
			key.message = ""
		}
	}
	c := m.counts[key]
	if c == nil {
		if m.counts == nil {
			m.counts = map[logKey]*logCount{}
		}
		c = &logCount{since: now}
		m.counts[key] = c
	}
	if now.Sub(c.since) >= logWindow {
		c.since, c.logged = now, 0
	}
	if c.logged == logBurst {
		c.suppressed++
		m.suppressed.Add(1)
		return false, 0
	}
	c.logged++
	suppressed, c.suppressed = c.suppressed, 0
	return true, suppressed
}

// limitedHandler is the slog.Handler of a LogLimiter.
type limitedHandler struct {
	slog.Handler
	limiter *LogLimiter
	audit   bool
}

func isAudit(a slog.Attr) bool { return a.Key == auditKey }

func (h limitedHandler) Handle(ctx context.Context, r slog.Record) error {
	exempt := h.audit || r.Level < slog.LevelInfo
	for a := range r.Attrs {
		exempt = exempt || isAudit(a)
	}
	if !exempt {
		ok, suppressed := h.limiter.admit(r)
		if !ok {
			return nil
		}
		if suppressed > 0 {
			r = r.Clone()
			r.AddAttrs(slog.Int("suppressed", suppressed))
		}
	}
	return h.Handler.Handle(ctx, r)
}

func (h limitedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return limitedHandler{h.Handler.WithAttrs(attrs), h.limiter, h.audit || slices.ContainsFunc(attrs, isAudit)}
}

func (h limitedHandler) WithGroup(name string) slog.Handler {
	return limitedHandler{h.Handler.WithGroup(name), h.limiter, h.audit}
}
