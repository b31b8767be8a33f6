package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/cmd/internal/ctl"
	"github.com/cambiumdb/cambium/cmd/kvctl/internal/importer"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var update = flag.Bool("update", false, "update the expected output in testdata/script")

// The documented exit codes that the tests expect.
const (
	exitOK          = 0
	exitInterrupted = 130
)

func TestMain(m *testing.M) {
	if filepath.Base(os.Args[0]) != "kvctl" { // scripts run this binary as kvctl, with their own variables
		testenv.ClearSettings()
	}
	testscript.Main(m, map[string]func(){"kvctl": main})
}

// TestScripts runs the scripts in testdata/script. Each script starts with a copy of a fixed
// database in $WORK/tiny. These commands are available in addition to testscript's own:
//
//	code N kvctl ARGS..   run a command and expect the exit code N
//	keep VAR REGEXP       set $VAR to the first group that REGEXP matches in the last stdout
//	hold DIR              keep a database open for writing until the script ends
//	flip FILE OFFSET      flip one bit of a byte; a negative offset counts from the end
//	cut FILE N            remove the last N bytes
//	table FILE K=V..      write an external table
//	cluster N [CERTS]     start N real nodes and set $E to their addresses
//	down [NODE..]         stop these nodes of the cluster and restart all others
//	fakecluster           start three fake nodes and set $FAKE to their addresses
//	dataset               set $DATASET to a generated data set, or to the file of -dataset
//	scanned               expect a scan of the cluster to return exactly $DATASET
//	siblings KEY N        give a key of the cluster N siblings
func TestScripts(t *testing.T) { testscript.Run(t, scriptParams()) }

func scriptParams() testscript.Params {
	return testscript.Params{
		Dir:           "testdata/script",
		UpdateScripts: *update,
		Setup: func(env *testscript.Env) error {
			env.Values[scriptStateKey{}] = &scriptState{}
			env.Setenv("NO_COLOR", "1")
			env.Setenv("LONG", strings.Repeat("k", 1100))
			return os.CopyFS(filepath.Join(env.WorkDir, "tiny"), os.DirFS("../../internal/tool/inspect/testdata/tiny"))
		},
		Cmds: map[string]func(ts *testscript.TestScript, neg bool, args []string){
			"code": func(ts *testscript.TestScript, neg bool, args []string) {
				want, err := strconv.Atoi(args[0])
				ts.Check(err)
				got := 0
				var exit *exec.ExitError
				if err := ts.Exec(args[1], args[2:]...); errors.As(err, &exit) {
					got = exit.ExitCode()
				} else {
					ts.Check(err)
				}
				if neg || got != want {
					ts.Fatalf("exit code %d, want %d\n%s", got, want, ts.ReadFile("stderr"))
				}
			},
			"cluster":     cmdCluster,
			"fakecluster": cmdFakeCluster,
			"emptyserver": cmdEmptyServer,
			"down":        cmdDown,
			"dataset":     cmdDataset,
			"scanned":     cmdScanned,
			"siblings":    cmdSiblings,
			"reserve":     cmdReserve,
			"keep": func(ts *testscript.TestScript, _ bool, args []string) {
				match := regexp.MustCompile(args[1]).FindStringSubmatch(ts.ReadFile("stdout"))
				if match == nil {
					ts.Fatalf("no match for %s in stdout", args[1])
				}
				ts.Setenv(args[0], match[1])
			},
			"hold": func(ts *testscript.TestScript, _ bool, args []string) {
				db, err := engine.Open(ts.MkAbs(args[0]), nil)
				ts.Check(err)
				ts.Defer(func() { ts.Check(db.Close()) })
			},
			"flip": func(ts *testscript.TestScript, _ bool, args []string) {
				b := []byte(ts.ReadFile(args[0]))
				at, err := strconv.ParseInt(args[1], 0, 64)
				ts.Check(err)
				if at < 0 {
					at += int64(len(b))
				}
				b[at] ^= 0x40
				ts.Check(os.WriteFile(ts.MkAbs(args[0]), b, 0o644))
			},
			"table": func(ts *testscript.TestScript, _ bool, args []string) {
				w, err := engine.NewTableWriter(ts.MkAbs(args[0]), nil)
				ts.Check(err)
				for _, pair := range args[1:] {
					k, v, _ := strings.Cut(pair, "=")
					ts.Check(w.Put([]byte(k), []byte(v)))
				}
				ts.Check(w.Close())
			},
			"cut": func(ts *testscript.TestScript, _ bool, args []string) {
				b := ts.ReadFile(args[0])
				n, err := strconv.Atoi(args[1])
				ts.Check(err)
				ts.Check(os.WriteFile(ts.MkAbs(args[0]), []byte(b[:len(b)-n]), 0o644))
			},
		},
	}
}

// kvctl runs one command line in this process and returns its output and exit code.
func kvctl(t *testing.T, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	dir := t.TempDir()
	out, err := os.Create(filepath.Join(dir, "stdout"))
	require.NoError(t, err)
	defer out.Close()
	errOut, err := os.Create(filepath.Join(dir, "stderr"))
	require.NoError(t, err)
	defer errOut.Close()
	code = ctl.Run(context.Background(), args, ctl.Options{Stdout: out, Stderr: errOut, Import: importer.Import, OpenS3: openS3})
	return readAll(t, out), readAll(t, errOut), code
}

func readAll(t *testing.T, f *os.File) string {
	t.Helper()
	b, err := os.ReadFile(f.Name())
	require.NoError(t, err)
	return string(bytes.Clone(b))
}

func TestInterrupted(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	dir := t.TempDir()
	errOut, err := os.Create(filepath.Join(dir, "stderr"))
	require.NoError(t, err)
	defer errOut.Close()
	file := filepath.Join(dir, "pairs.jsonl")
	require.NoError(t, os.WriteFile(file, []byte(`{"key":"a","value":"b"}`), 0o644))
	opts := ctl.Options{Stdout: errOut, Stderr: errOut}
	require.Equal(t, exitInterrupted, ctl.Run(ctx, []string{"db", "load", "--db", filepath.Join(dir, "db"), file}, opts))
	require.Contains(t, readAll(t, errOut), "interrupted")

	require.Equal(t, exitInterrupted, ctl.Run(ctx, []string{"backup", "restore", "--endpoint", "127.0.0.1:1", dir}, opts))
	require.Contains(t, readAll(t, errOut), "interrupted\n  try: the same command resumes the restore")
}

// TestDroppedTailIsReported cuts the WAL of a closed database, and then of a crashed one.
func TestDroppedTailIsReported(t *testing.T) {
	dir := t.TempDir()
	_, _, code := kvctl(t, "db", "put", "--db", dir, "--sync", "none", "k", "v")
	require.Equal(t, exitOK, code)
	logs, err := filepath.Glob(dir + "/*.log")
	require.NoError(t, err)
	info, err := os.Stat(logs[0])
	require.NoError(t, err)
	require.NoError(t, os.Truncate(logs[0], info.Size()-1))
	_, stderr, _ := kvctl(t, "db", "check", "--db", dir)
	require.Contains(t, stderr, "corruption")

	require.NoError(t, os.Remove(dir+"/CAMBIUM-CLOSED"))
	report := filepath.Base(logs[0]) + ": dropped a tail of"
	for _, args := range [][]string{{"check"}, {"info"}, {"scan"}, {"put", "k", "v"}} {
		stdout, stderr, code := kvctl(t, append([]string{"db", args[0], "--db", dir}, args[1:]...)...)
		require.Equal(t, exitOK, code, args)
		require.Contains(t, stderr, "warning: "+report, args)
		if args[0] == "check" || args[0] == "info" {
			require.Contains(t, stdout, report, args)
		}
	}
}
