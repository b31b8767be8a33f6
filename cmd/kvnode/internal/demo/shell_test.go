package demo

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
)

// TestShell runs the scripts in testdata/shell. They have four commands:
//
//   - "new [nodes=N]" creates a fake cluster, of three nodes by default.
//   - "dirty" makes n1 report ranges that await repair.
//   - "lose request" and "lose reply" make the next write time out.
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
				sh = newShell(nodes, &out)
				sh.web = "http://127.0.0.1:8000"
				return ""
			case "dirty":
				nodes.nodes[0].dirty = 2
				sh.waitTimeout = time.Second // no \wait can succeed now
				return ""
			case "lose":
				nodes.lostRequest, nodes.lostReply = d.HasArg("request"), d.HasArg("reply")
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
	sh := newShell(nodes, &out)
	time.AfterFunc(100*time.Millisecond, cancel)
	code, err := sh.exec(ctx, `\wait; put a 1`, true)
	require.ErrorIs(t, err, context.Canceled)
	require.NotZero(t, code)
	require.NotContains(t, out.String(), "put")
}

// The tour passes against the fake cluster, and fails if a step prints unexpected output.
func TestTour(t *testing.T) {
	var out bytes.Buffer
	sh := newShell(newFake(t, tourNodes), &out)
	code, err := sh.tour(context.Background())
	require.NoError(t, err, out.String())
	require.Equal(t, exitOK, code)
	require.Contains(t, out.String(), "> put color red\nok: at least 2 nodes have it\n")

	// A second tour finds the room taken, so its output differs.
	code, err = sh.tour(context.Background())
	require.EqualError(t, err, "step 3 of the tour failed")
	require.Equal(t, exitUnavailable, code)
}

func TestFormatCounters(t *testing.T) {
	for want, ranges := range map[string][]counterRange{
		"3":       {{3, 3}, {1, 2}},
		"2+4":     {{4, 4}, {1, 2}},
		"+4-6":    {{5, 5}, {4, 4}, {6, 6}},
		"1+3-5+9": {{9, 9}, {1, 1}, {3, 5}},
	} {
		require.Equal(t, want, formatCounters(ranges))
	}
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
