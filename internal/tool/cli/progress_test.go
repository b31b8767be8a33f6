package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestProgressLine(t *testing.T) {
	now := time.Unix(100, 0)
	p := newProgress(&bytes.Buffer{}, "load", "pairs", 1000, func() time.Time { return now })
	require.Equal(t, "load  [----------------------------]   0 %  0 pairs", p.line())
	now = now.Add(2 * time.Second)
	p.Add(250)
	require.Equal(t, "load  [#######---------------------]  25 %  250 pairs  125/s  ETA 6s", p.line())
	p.At(50, 100)
	require.Equal(t, "load  [##############--------------]  50 %  250 pairs  125/s  ETA 2s", p.line())
	q := newProgress(&bytes.Buffer{}, "settling", "", 0, func() time.Time { return now })
	now = now.Add(3 * time.Second)
	require.Equal(t, "settling  3s", q.line())
	q = newProgress(&bytes.Buffer{}, "copy", "bytes", 0, func() time.Time { return now })
	now = now.Add(2 * time.Second)
	q.Add(3 << 20)
	require.Equal(t, "copy  3.00 MiB  1.50 MiB/s", q.line())
	q.Show("stream", 1, 2, "5s left")
	require.Equal(t, "stream  [#######-------]  50 %  5s left", q.line())
	require.Equal(t, "stream", fit(q.line(), 7))
	p.Finish()
	p.Finish()
	require.True(t, strings.HasPrefix(p.w.(*bytes.Buffer).String(), "\r\x1b[K"))
}

func TestNoProgressWithoutTerminal(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "f"))
	require.NoError(t, err)
	defer f.Close()
	require.Nil(t, NewProgress(f, "x", "y", 1))
	var none *Progress
	none.Add(1)
	none.At(1, 2)
	none.Finish()
}
