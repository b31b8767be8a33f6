package meta

import (
	"bytes"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

// TestLog checks that repeated messages are rate-limited and that a closing member is silent.
func TestLog(t *testing.T) {
	var out bytes.Buffer
	quiet := new(atomic.Bool)
	l := zapLogger(slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})), quiet)
	for range 100 {
		l.Warn("no answer", zap.String("from", "n2"))
		l.Info("informational message")
	}
	l.Error("no space is left")
	require.Equal(t, maxRepeatsPerMinute, strings.Count(out.String(), `level=DEBUG msg="etcd: no answer" from=n2`))
	require.Equal(t, maxRepeatsPerMinute+1, strings.Count(out.String(), "\n"))
	require.Contains(t, out.String(), `level=ERROR msg="etcd: no space is left"`)
	l.Error("bootstrap failed")
	require.Contains(t, out.String(), `level=DEBUG msg="etcd: bootstrap failed"`)
	quiet.Store(true)
	l.Error("shutting down")
	require.NotContains(t, out.String(), "shutting down")
}
