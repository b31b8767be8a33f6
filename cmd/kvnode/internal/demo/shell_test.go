package demo

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
)

// TestShell runs the scripts in testdata/shell. They have four commands:
//
//   - "new [nodes=N]" creates a fake cluster, of three nodes by default.
//   - "dirty" makes n1 report ranges that await repair.
//   - "diverge" makes n2 disagree with the other nodes about every key.
//   - "run [keep-going]" executes its input as --exec does.
func TestShell(t *testing.T) {
	datadriven.Walk(t, "testdata/shell", func(t *testing.T, path string) {
		var (
			out   bytes.Buffer
			nodes *fakeCluster
			sh    *shell
		)
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			out.Reset()
			switch d.Cmd {
			case "new":
				count := 3
				d.MaybeScanArgs(t, "nodes", &count)
				nodes = newFake(t, count)
				sh = nodes.shell(&out)
				sh.web = "http://127.0.0.1:8000"
				return ""
			case "dirty":
				nodes.nodes[0].dirty = 2
				sh.waitTimeout = time.Second // no \wait can succeed now
				return ""
			case "diverge":
				nodes.nodes[1].version = "other"
				sh.waitTimeout = time.Second
				return ""
			case "run":
				code, err := sh.exec(context.Background(), d.Input, d.HasArg("keep-going"))
				if err != nil {
					fmt.Fprintln(&out, err)
				}
				if code != exitOK {
					fmt.Fprintf(&out, "exit code %d\n", code)
				}
				return out.String()
			}
			t.Fatalf("%s: unknown command %q", d.Pos, d.Cmd)
			return ""
		})
	})
}

// An interrupted script returns the context's error and runs no further statements.
func TestInterrupted(t *testing.T) {
	var out bytes.Buffer
	ctx, cancel := context.WithCancel(context.Background())
	nodes := newFake(t, 3)
	nodes.nodes[0].dirty = 1
	sh := nodes.shell(&out)
	time.AfterFunc(100*time.Millisecond, cancel)
	code, err := sh.exec(ctx, `\wait; put a 1`, true)
	require.ErrorIs(t, err, context.Canceled)
	require.NotZero(t, code)
	require.NotContains(t, out.String(), "put")
}

// The tour fails if a step prints unexpected output. The tests of kvnode run it on real nodes.
func TestTourChecksOutput(t *testing.T) {
	code, err := newFake(t, tourNodes).shell(io.Discard).tour(context.Background())
	require.EqualError(t, err, "step 1 of the tour failed")
	require.Equal(t, exitUnavailable, code)
}

func TestMaskTiming(t *testing.T) {
	require.Equal(t, "value a\tdot 2.…\nput \"k\": …; outcome UNKNOWN\nget \"k\": not found\n", MaskTiming(
		"value a\tdot 2.43:1\tpast {1.88:2}\nput \"k\": 1 acked in 2s; outcome UNKNOWN\n  try: kvctl get k\nget \"k\": not found\n"))
}

func TestComplete(t *testing.T) {
	for line, want := range map[string]string{
		"pu": "put ", `\st`: `\st`, `\sto`: `\stop `, `get a; \ki`: `get a; \kill `, "x": "x", "": "", "put a": "put a",
	} {
		got, pos, ok := complete(line, len(line), '\t')
		require.Equal(t, want, got)
		require.Equal(t, len(want), pos)
		require.Equal(t, want != line, ok)
	}
	_, _, ok := complete("pu", 2, 'x')
	require.False(t, ok)
}
