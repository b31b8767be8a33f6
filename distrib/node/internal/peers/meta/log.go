package meta

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// zapLogger returns a zap logger that forwards etcd's warnings and errors to an slog.Logger. It
// rate-limits each message, because etcd logs every failed attempt while a peer is down. Warnings
// get the debug level: etcd issues dozens in a healthy start, and the node itself reports an etcd
// that is unavailable.
func zapLogger(to *slog.Logger, quiet *atomic.Bool) *zap.Logger {
	return zap.New(zapcore.NewSamplerWithOptions(slogCore{to, quiet}, time.Minute, maxRepeatsPerMinute, 0))
}

// maxRepeatsPerMinute limits how often the same message is forwarded.
const maxRepeatsPerMinute = 3

// harmlessErrors lists the errors that etcd logs in a healthy cluster.
var harmlessErrors = map[string]bool{
	"failed to update storage version":                true, // a new member has applied no write yet, and retries
	"Validation on configuration change failed":       true, // two nodes have proposed the same change
	"rejecting promote learner: learner is not ready": true, // the promotion is retried
	// A learner's first start can fail, for example if a peer does not know it yet. StartEmbedded
	// returns the same error, so the caller decides whether to retry or to report it.
	"bootstrap failed": true,
}

// slogCore is a zapcore.Core that writes to an slog.Logger. It drops everything while quiet is set,
// because etcd logs errors during a normal shutdown.
type slogCore struct {
	to    *slog.Logger
	quiet *atomic.Bool
}

func (c slogCore) Enabled(level zapcore.Level) bool {
	return level >= zapcore.WarnLevel && !c.quiet.Load()
}

func (c slogCore) With(fields []zapcore.Field) zapcore.Core {
	return slogCore{c.to.With(attributes(fields)...), c.quiet}
}

func (c slogCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(entry.Level) {
		return checked.AddCore(entry, c)
	}
	return checked
}

func (c slogCore) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	level := slog.LevelDebug
	if entry.Level > zapcore.WarnLevel && !harmlessErrors[entry.Message] {
		level = slog.LevelError
	}
	c.to.Log(context.Background(), level, "etcd: "+entry.Message, attributes(fields)...)
	return nil
}

func (c slogCore) Sync() error { return nil }

func attributes(fields []zapcore.Field) (attrs []any) {
	enc := zapcore.NewMapObjectEncoder()
	for _, f := range fields {
		f.AddTo(enc)
	}
	for k, v := range enc.Fields {
		attrs = append(attrs, slog.Any(k, v))
	}
	return attrs
}
