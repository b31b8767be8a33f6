package demo

import (
	"bufio"
	"context"
	"encoding/json"
	goflag "flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// roleEnv makes the test binary act as a fake node or as a demo.
const roleEnv = "CAMBIUM_DEMO_TEST_AS"

func TestMain(m *testing.M) {
	switch os.Getenv(roleEnv) {
	case "node":
		runFakeNode()
	case "demo":
		runFakeDemo()
	default:
		goleak.VerifyTestMain(m)
	}
}

// runFakeNode imitates the parts of `kvnode start` that the demo observes. It writes its arguments,
// its network faults and a marker of graceful shutdown to files in its directory. It fails to start
// if that directory contains a file named "broken".
func runFakeNode() {
	args := goflag.NewFlagSet("start", goflag.ExitOnError)
	name, dir, listen, http := args.String("name", "", ""), args.String("dir", "", ""), args.String("listen", "", ""), args.String("http", "", "")
	args.String("join", "", "")
	args.Int("bootstrap-expect", 0, "")
	args.Duration("bootstrap-wait", 0, "")
	args.String("memory", "", "")
	args.Bool("allow-faults", false, "")
	args.String("resp", "", "")
	args.Bool("with-parent", false, "")
	_ = args.Parse(os.Args[2:])
	check := func(err error) {
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(3)
		}
	}
	check(os.MkdirAll(*dir, 0o777))
	check(os.WriteFile(filepath.Join(*dir, "args"), []byte(strings.Join(os.Args[1:], " ")), 0o666))
	if _, err := os.Stat(filepath.Join(*dir, "broken")); err == nil {
		fmt.Println("one line of the log")
		fmt.Fprintln(os.Stderr, "it is broken")
		os.Exit(3)
	}
	listener, err := net.Listen("tcp", *listen)
	check(err)
	web, err := net.Listen("tcp", *http)
	check(err)
	server := grpc.NewServer()
	api.RegisterFaultsServer(server, &faultsFile{dir: *dir})
	go func() { check(server.Serve(listener)) }()
	ended := make(chan os.Signal, 1)
	signal.Notify(ended, syscall.SIGTERM)
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(4)
	}()
	fmt.Printf("starting\nready name=%s grpc=%s http=%s cluster=c\n", *name, listener.Addr(), web.Addr())
	<-ended
	check(os.WriteFile(filepath.Join(*dir, "ended"), nil, 0o666))
}

type faultsFile struct {
	api.UnimplementedFaultsServer
	dir string
}

func (f *faultsFile) Set(_ context.Context, r *api.FaultsRequest) (*api.FaultsResponse, error) {
	text := fmt.Sprintf("to %v from %v slow %d", r.GetDropTo(), r.GetDropFrom(), r.GetDelayMs())
	return &api.FaultsResponse{}, os.WriteFile(filepath.Join(f.dir, "faults"), []byte(text), 0o666)
}

// runFakeDemo starts two nodes, pauses one, prints their process IDs and waits to be killed.
func runFakeDemo() {
	_ = os.Setenv(roleEnv, "node")
	p, err := startCluster(context.Background(), ProcessOptions{Executable: os.Args[0], Dir: os.Args[1], Count: 2})
	if err == nil {
		err = p.Pause(2)
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println(p.nodes[0].server.PID(), p.nodes[1].server.PID())
	select {}
}

func startFakes(t *testing.T, o ProcessOptions) (*localCluster, error) {
	t.Helper()
	t.Setenv(roleEnv, "node")
	o.Executable = os.Args[0]
	return startCluster(context.Background(), o)
}

func content(t *testing.T, path ...string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(path...))
	require.NoError(t, err)
	return string(b)
}

func states(p *localCluster) (s []proc.State) {
	for _, n := range p.List() {
		s = append(s, n.State)
	}
	return s
}

// requireGone waits until the process has exited. A zombie counts as exited, because its new parent
// may be slow to reap it.
func requireGone(t *testing.T, pid int) {
	require.Eventually(t, func() bool {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return syscall.Kill(pid, 0) != nil || strings.Contains(string(b), ") Z ")
	}, 10*time.Second, 10*time.Millisecond, "process %d is still running", pid)
}

func TestLocalCluster(t *testing.T) {
	dir, ctx := t.TempDir(), context.Background()
	p, err := startFakes(t, ProcessOptions{Dir: dir, Count: 3})
	require.NoError(t, err)
	first := p.List()
	require.Regexp(t, "^start --name n1 --dir "+dir+`/n1 --listen 127\.0\.0\.1:\d+ --http 127\.0\.0\.1:\d+ --resp 127\.0\.0\.1:\d+ --memory 256MiB `+
		`--allow-faults --with-parent --bootstrap-expect 3 --bootstrap-wait 0s --join `+first[1].GRPC+","+first[2].GRPC+"$", content(t, dir, "n1", "args"))
	require.NoFileExists(t, filepath.Join(dir, "n1", "ended"), "the console would show a restart as an outage")
	require.Contains(t, content(t, dir, "n3", "args"), "--join "+first[0].GRPC+","+first[1].GRPC)
	require.Contains(t, content(t, dir, "n2.log"), "starting\nready name=n2")

	// Running nodes receive faults immediately. The others receive them when they start or resume.
	require.NoError(t, p.Kill(3))
	require.ErrorContains(t, p.Kill(3), "n3 is killed")
	require.ErrorContains(t, p.Start(ctx, 1), "n1 is running")
	require.NoError(t, p.Pause(2))
	require.Equal(t, []proc.State{proc.Running, proc.Paused, proc.Killed}, states(p))
	require.NoError(t, p.Partition(ctx, [][]int{{1}, {2, 3}}))
	require.NoError(t, p.Slow(ctx, 3, 200*time.Millisecond))
	require.Equal(t, "to [n2 n3] from [n2 n3] slow 0", content(t, dir, "n1", "faults"))
	require.Equal(t, "to [] from [] slow 0", content(t, dir, "n2", "faults"))
	require.NoError(t, p.Resume(ctx, 2))
	require.Equal(t, "to [n1] from [n1] slow 0", content(t, dir, "n2", "faults"))
	require.NoError(t, p.Start(ctx, 3))
	require.Equal(t, "to [n1] from [n1] slow 200", content(t, dir, "n3", "faults"))
	require.NoError(t, p.Partition(ctx, nil))
	require.Equal(t, "to [] from [] slow 200", content(t, dir, "n3", "faults"))

	// A restarted node listens at its previous addresses.
	require.Equal(t, first[2].GRPC, p.List()[2].GRPC)
	require.Contains(t, content(t, dir, "n3", "args"), "--listen "+first[2].GRPC+" --http "+first[2].HTTP)
	require.NoError(t, p.Stop(ctx, 1))
	require.FileExists(t, filepath.Join(dir, "n1", "ended"))
	require.NoError(t, p.Start(ctx, 1))
	require.Contains(t, content(t, dir, "n1", "args"), "--join "+first[1].GRPC+","+first[2].GRPC)

	// The cluster notices a node that exits unexpectedly.
	require.NoError(t, syscall.Kill(p.nodes[1].server.PID(), syscall.SIGKILL))
	require.Eventually(t, func() bool { return !states(p)[1].Alive() }, 10*time.Second, time.Millisecond)
	require.Equal(t, []proc.State{proc.Running, proc.Exited, proc.Running}, states(p))
	require.NoError(t, p.Start(ctx, 2))
	require.NoError(t, p.Pause(1))
	require.NoError(t, p.Close())
	for i, m := range p.nodes {
		requireGone(t, m.server.PID())
		require.FileExists(t, filepath.Join(dir, fmt.Sprintf("n%d", i+1), "ended"))
	}

	// A second demo reuses the directory.
	_, err = startFakes(t, ProcessOptions{Dir: dir, Count: 2})
	require.ErrorContains(t, err, "holds a demo with 3 nodes, not 2")
	p, err = startFakes(t, ProcessOptions{Dir: dir})
	require.NoError(t, err)
	require.Len(t, p.List(), 3)
	require.Equal(t, first[1].GRPC, p.List()[1].GRPC)
	require.NoError(t, p.Close())
	require.NoError(t, os.WriteFile(filepath.Join(dir, "demo.json"), []byte("[]"), 0o666))
	_, err = startFakes(t, ProcessOptions{Dir: dir})
	require.ErrorContains(t, err, "demo.json: the file lists no nodes")
}

func TestFirstNodeCreatesCluster(t *testing.T) {
	dir := t.TempDir()
	p, err := startFakes(t, ProcessOptions{Dir: dir, Count: 1})
	require.NoError(t, err)
	require.Contains(t, content(t, dir, "n1", "args"), "--with-parent --bootstrap-expect 1 --bootstrap-wait 0s")
	require.NoError(t, p.Close())
}

// The founders must not wait for the further nodes, which start after them.
func TestFurtherNodesJoin(t *testing.T) {
	dir := t.TempDir()
	p, err := startFakes(t, ProcessOptions{Dir: dir, Count: 5})
	require.NoError(t, err)
	require.Equal(t, slices.Repeat([]proc.State{proc.Running}, 5), states(p))
	require.NotContains(t, content(t, dir, "n1", "args"), p.List()[3].GRPC)
	require.Contains(t, content(t, dir, "n5", "args"), p.List()[0].GRPC)
	require.NoError(t, p.Close())
}

func TestTemporaryDirectory(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	p, err := startFakes(t, ProcessOptions{Count: 2})
	require.NoError(t, err)
	left, err := os.ReadDir(os.Getenv("TMPDIR"))
	require.NoError(t, err)
	require.Len(t, left, 1)
	require.NoError(t, p.Close())
	for _, m := range p.nodes {
		requireGone(t, m.server.PID())
	}
	left, err = os.ReadDir(os.Getenv("TMPDIR"))
	require.NoError(t, err)
	require.Empty(t, left)
}

// A failed start reports the end of the node's log and leaves no process.
func TestFailedStart(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(dir, "n2"), 0o777))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "n2", "broken"), nil, 0o666))
	p, err := startFakes(t, ProcessOptions{Dir: dir, Count: 3})
	require.ErrorContains(t, err, "start n2: exited before it was ready: exit status 3; last lines of "+filepath.Join(dir, "n2.log"))
	require.ErrorContains(t, err, "  it is broken")
	requireGone(t, p.nodes[0].server.PID())

	_, err = startFakes(t, ProcessOptions{Dir: t.TempDir(), Count: 10})
	require.ErrorContains(t, err, "cannot run 10 nodes: --nodes must be between 1 and 9")
	t.Setenv(roleEnv, "node")
	_, err = startCluster(context.Background(), ProcessOptions{Executable: filepath.Join(dir, "missing"), Count: 1})
	require.ErrorContains(t, err, "start n1: ")
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_, err = startCluster(ctx, ProcessOptions{Executable: os.Args[0], Count: 1})
	require.ErrorIs(t, err, context.Canceled)
}

// Running and paused nodes die when the demo is killed.
func TestNodesDieWithDemo(t *testing.T) {
	testenv.Linux(t, "the parent-death signal")
	cmd := exec.Command(os.Args[0], t.TempDir())
	cmd.Env = append(os.Environ(), roleEnv+"=demo")
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	line, err := bufio.NewReader(out).ReadString('\n')
	require.NoError(t, err)
	require.NoError(t, cmd.Process.Kill())
	require.Error(t, cmd.Wait())
	for word := range strings.FieldsSeq(line) {
		pid, err := strconv.Atoi(word)
		require.NoError(t, err, line)
		requireGone(t, pid)
	}
}

func TestFaultsFor(t *testing.T) {
	list := []nodeInfo{{Name: "n1", Side: 1}, {Name: "n2"}, {Name: "n3", Side: 1, Delay: time.Second}, {Name: "n4", Side: 2}}
	b, err := json.Marshal(faultsFor(list, list[2]))
	require.NoError(t, err)
	require.JSONEq(t, `{"drop_to":["n2","n4"],"drop_from":["n2","n4"],"delay_ms":1000}`, string(b))

	list = []nodeInfo{{Name: "n1", DropTo: []string{"n2"}}, {Name: "n2"}, {Name: "n3"}}
	for i, want := range []string{`{"drop_to":["n2"]}`, `{"drop_from":["n1"]}`, `{}`} {
		b, err := json.Marshal(faultsFor(list, list[i]))
		require.NoError(t, err)
		require.JSONEq(t, want, string(b))
	}
}
