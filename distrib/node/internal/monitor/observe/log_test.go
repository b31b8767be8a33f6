package observe

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLogLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		var limiter LogLimiter
		log := limiter.Wrap(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})))
		for i := range 100 {
			log.With("i", i).Error("write failed")
			log.Warn(fmt.Sprintf("handshake error from 10.0.0.1:%d", i))
			log.Info("by attribute", "audit", true)
			log.With("audit", true).Info("by logger")
			log.Debug("verbose")
		}
		log.Error("another message")
		for text, want := range map[string]int{
			"write failed": logBurst, "handshake": logBurst, "by attribute": 100, "by logger": 100, "verbose": 100, "another": 1, "suppressed": 0,
		} {
			require.Equal(t, want, strings.Count(out.String(), text), text)
		}
		require.EqualValues(t, 2*(100-logBurst), limiter.Suppressed())

		out.Reset()
		time.Sleep(logWindow)
		log.Error("write failed")
		log.Error("write failed")
		require.Regexp(t, `^[^\n]* suppressed=90\n[^\n]*failed"\n$`, out.String())
	})
}

func TestLogLimiterBoundsDistinctMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		var limiter LogLimiter
		log := limiter.Wrap(slog.New(slog.NewTextHandler(&out, nil)))
		for i := range maxLogKeys + 100 {
			log.Warn(strings.Repeat("x", i+1))
		}
		require.Len(t, limiter.counts, maxLogKeys+1)
		require.Equal(t, maxLogKeys+logBurst, strings.Count(out.String(), "\n"))
		time.Sleep(logWindow)
		log.Warn("new")
		require.Len(t, limiter.counts, 1)
	})
}
