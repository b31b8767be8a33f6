package child

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/fake"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// serveJob serves one job with a fake engine and returns the result messages.
func serveJob(t *testing.T, job jobMessage, open adapter.Opener) []resultMessage {
	t.Helper()
	in, err := json.Marshal(job)
	require.NoError(t, err)
	var out bytes.Buffer
	require.NoError(t, serve(context.Background(), adapter.Engines{"fake": open}, bytes.NewReader(in), &out, nil))
	var all []resultMessage
	for d := json.NewDecoder(&out); d.More(); {
		var m resultMessage
		require.NoError(t, d.Decode(&m))
		all = append(all, m)
	}
	return all
}

func TestServeRunsJob(t *testing.T) {
	c := fake.SmallConfig()
	c.Engine = "fake"
	job := jobMessage{
		Protocol: protocol, Dir: t.TempDir(), Config: c,
		Task: Task{Kind: "run", Names: []string{"fillseq,readrandom"}},
	}
	got := serveJob(t, job, fake.NewEngine().Opener())
	require.Len(t, got, 3)
	require.Equal(t, "fillseq", got[0].Phase.Workload)
	require.Equal(t, "readrandom", got[1].Phase.Workload)
	require.Len(t, got[2].Run.Phases, 2)
	require.Equal(t, *got[0].Phase, got[2].Run.Phases[0], "the streamed phase equals the phase in the final result")
	require.Equal(t, got[0].Phase.Latency[0].Count, c.Keys)

	for kind, want := range map[string]error{
		"corruption": engine.ErrCorruption, "locked": engine.ErrLocked, "interrupted": context.Canceled, "": nil,
	} {
		failed := serveJob(t, job, func(string, workload.Config) (adapter.Engine, error) {
			if want == nil {
				return nil, errors.New("open it: no")
			}
			return nil, fmt.Errorf("open it: %w", want)
		})
		require.Len(t, failed, 1)
		require.Equal(t, kind, failed[0].Error.Kind)
		require.ErrorContains(t, failed[0].Error, "open it: ")
		if want != nil {
			require.ErrorIs(t, failed[0].Error, want)
		}
	}
	var usage *cli.UsageError
	job.Task.Kind = "dance"
	require.ErrorAs(t, serveJob(t, job, fake.NewEngine().Opener())[0].Error, &usage)
	job.Config.Engine = "other"
	require.ErrorAs(t, serveJob(t, job, fake.NewEngine().Opener())[0].Error, &usage)

	err := serve(context.Background(), nil, strings.NewReader(`{"protocol": 99}`), nil, nil)
	require.ErrorContains(t, err, "protocol 99, but this program uses 2")
	require.Error(t, serve(context.Background(), nil, strings.NewReader(`{`), nil, nil))
}

func TestExitWithoutResult(t *testing.T) {
	run := func(script string) error {
		program := filepath.Join(t.TempDir(), "kvbench-peers")
		require.NoError(t, os.WriteFile(program, []byte("#!/bin/sh\n"+script+"\n"), 0o777))
		null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
		require.NoError(t, err)
		defer null.Close()
		one := Process{Program: []string{program}, Stderr: null, OnPhase: func(report.Phase) {}}
		one.Config.Engine = "pebble"
		_, err = one.Run(context.Background())
		return err
	}
	err := run("echo no such thing >&2; exit 3")
	require.ErrorContains(t, err, "pebble: benchmark process kvbench-peers exited without a result: exit status 3; last output: no such thing")
	require.ErrorContains(t, err, "try: make peers")
	require.ErrorContains(t, run("cat >/dev/null; exit 0"), "exited without a result")
	require.ErrorContains(t, run(`cat >/dev/null; echo '{"error":{"kind":"usage","text":"bad flag"}}' >&3`), "pebble: bad flag")
}

func TestPeersSource(t *testing.T) {
	root := t.TempDir()
	deep := filepath.Join(root, "a", "b")
	require.NoError(t, os.MkdirAll(deep, 0o777))
	_, ok := peersSource(deep)
	require.False(t, ok)
	source := filepath.Join(root, "perf", "peers")
	require.NoError(t, os.MkdirAll(source, 0o777))
	require.NoError(t, os.WriteFile(filepath.Join(source, "go.mod"), nil, 0o666))
	got, ok := peersSource(deep)
	require.True(t, ok)
	require.Equal(t, source, got)
}
