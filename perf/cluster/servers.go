package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
	"github.com/cambiumdb/cambium/internal/tool/proc"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// server is one server of a system under test.
type server struct {
	*proc.Server
	addr    string // client address
	command proc.Command
	faults  *api.FaultsRequest // injected after each start, unless nil
}

// servers is the set of servers of one system. It is empty if the cluster is already running.
type servers struct {
	supervisor *proc.Supervisor
	dir        string
	list       []*server
	addrs      []string // for clients and for peers
}

// startTimeout limits the wait for a starting server, which may have to catch up under load.
const startTimeout = 2 * time.Minute

func (s *servers) add(name, addr string, command proc.Command) {
	command.Timeout = startTimeout
	s.list = append(s.list, &server{Server: s.supervisor.Add(name, filepath.Join(s.dir, name+".log")), addr: addr, command: command})
}

// addresses returns n free addresses, unless the servers have some from an earlier round.
func (s *servers) addresses(n int) (_ []string, err error) {
	if len(s.addrs) != n {
		s.addrs, err = freeport.Find("127.0.0.1", n)
	}
	return s.addrs, err
}

// start starts the servers of an engine and waits until they are ready.
func (s *servers) start(ctx context.Context, engine string, cfg Config) error {
	if engine == loadgen.Cambium && len(cfg.Endpoints) > 0 {
		return nil
	}
	add := map[string]func(Config) error{loadgen.Cambium: s.addCambium, loadgen.Etcd: s.addEtcd, loadgen.NATS: s.addNATS, loadgen.Redis: s.addRedis}[engine]
	if err := add(cfg); err != nil {
		return err
	}
	if engine != loadgen.Redis { // a member is not ready until the others have started
		return proc.Parallel(s.list, func(sv *server) error { return sv.start(ctx) })
	}
	for _, sv := range s.list {
		if err := sv.start(ctx); err != nil {
			return err
		}
	}
	return nil
}

// addCambium adds kvnode servers. They create the cluster together, so that all are members.
func (s *servers) addCambium(cfg Config) error {
	kvnode, err := findProgram("kvnode", "make build")
	if err != nil {
		return err
	}
	addrs, err := s.addresses(cfg.Nodes)
	if err != nil {
		return err
	}
	for _, addr := range addrs {
		s.addNode(cfg, kvnode, addr)
	}
	return nil
}

// addNode adds the next kvnode server.
func (s *servers) addNode(cfg Config, kvnode, addr string) {
	i := len(s.list)
	name := serverName(i)
	args := []string{
		"start", "--name", name, "--dir", filepath.Join(s.dir, name), "--listen", addr, "--http", "127.0.0.1:0",
		"--memory", strconv.FormatInt(int64(cfg.Memory), 10), "--sync", cfg.Sync,
		"--join", strings.Join(s.addrs, ","), "--bootstrap-expect", strconv.Itoa(cfg.Nodes), "--bootstrap-wait", "0s",
	}
	if zone := cfg.zoneOf(i); zone != "" {
		args = append(args, "--zone", zone)
	}
	faults := cfg.zoneDelay(i)
	if faults != nil {
		args = append(args, "--allow-faults")
	}
	s.add(name, addr, proc.Command{Path: kvnode, Args: args, Env: cfg.nodeEnv})
	s.list[i].faults = faults
}

// addEtcd adds the members of an etcd cluster. etcd always syncs every write.
func (s *servers) addEtcd(cfg Config) error {
	etcd, err := findProgram("etcd-peer", "make peers")
	if err != nil {
		return err
	}
	addrs, err := s.addresses(2 * cfg.Nodes)
	if err != nil {
		return err
	}
	var initial []string
	for i, name := range cfg.serverNames() {
		initial = append(initial, name+"=http://"+addrs[cfg.Nodes+i])
	}
	for i, name := range cfg.serverNames() {
		args := []string{"--name", name, "--dir", filepath.Join(s.dir, name), "--client", addrs[i],
			"--peer", addrs[cfg.Nodes+i], "--cluster", strings.Join(initial, ",")}
		s.add(name, addrs[i], proc.Command{Path: etcd, Args: args})
	}
	return nil
}

// addNATS adds the servers of a NATS cluster that syncs every write.
func (s *servers) addNATS(cfg Config) error {
	nats, err := findProgram("nats-peer", "make peers")
	if err != nil {
		return err
	}
	addrs, err := s.addresses(2 * cfg.Nodes)
	if err != nil {
		return err
	}
	routes := addrs[cfg.Nodes:]
	for i, name := range cfg.serverNames() {
		args := []string{"--name", name, "--dir", filepath.Join(s.dir, name), "--client", addrs[i], "--peer", routes[i], "--cluster", strings.Join(routes, ",")}
		s.add(name, addrs[i], proc.Command{Path: nats, Args: args})
	}
	return nil
}

// addRedis adds a Redis primary, n1, and its replicas.
func (s *servers) addRedis(cfg Config) error {
	redis, err := exec.LookPath("redis-server")
	if err != nil {
		return fmt.Errorf("redis-server: %w\n  try: make peers, or apt-get install redis-server", err)
	}
	addrs, err := s.addresses(cfg.Nodes)
	if err != nil {
		return err
	}
	fsync := map[string]string{"per-write": "always", "per-second": "everysec"}[cfg.Sync]
	for i, name := range cfg.serverNames() {
		home := filepath.Join(s.dir, name)
		if err := os.MkdirAll(home, 0o777); err != nil {
			return err
		}
		host, port, _ := net.SplitHostPort(addrs[i])
		args := []string{
			"--bind", host, "--port", port, "--dir", home, "--appendonly", "yes", "--appendfsync", fsync,
			"--save", "", "--daemonize", "no", "--repl-diskless-sync-delay", "0",
		}
		if i > 0 {
			primary, at, _ := net.SplitHostPort(addrs[0])
			args = append(args, "--replicaof", primary+" "+at)
		}
		ready := func(line string) bool { return strings.Contains(line, "Ready to accept connections") }
		s.add(name, addrs[i], proc.Command{Path: redis, Args: args, Ready: ready})
	}
	return nil
}

// findProgram returns the path of a program in the directory of the current executable. If it is
// missing, the error suggests the command try.
func findProgram(name, try string) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	path := filepath.Join(filepath.Dir(self), name)
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return "", fmt.Errorf("%s not found at %s\n  try: %s", name, path, try)
	}
	return path, nil
}

// kvctl runs the kvctl binary against the nodes. The error includes its stderr.
func (s *servers) kvctl(ctx context.Context, args ...string) error {
	path, err := findProgram("kvctl", "make build")
	if err != nil {
		return err
	}
	var output bytes.Buffer
	cmd := exec.CommandContext(ctx, path, append([]string{"--endpoint", strings.Join(s.addrs, ","), "--timeout", "1m"}, args...)...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "CAMBIUM_") }) // meant for another cluster
	cmd.Stderr = &output
	if err = s.supervisor.Spawn(cmd); err == nil {
		err = cmd.Wait()
	}
	if err != nil {
		return fmt.Errorf("kvctl %s: %w: %s", strings.Join(args, " "), err, &output)
	}
	return nil
}

// apply performs a scheduled action on a server.
func (s *servers) apply(ctx context.Context, a action) error {
	i := slices.IndexFunc(s.list, func(sv *server) bool { return sv.Name == a.node })
	if i < 0 {
		return fmt.Errorf("unknown server %s", a.node)
	}
	sv := s.list[i]
	switch a.verb {
	case "shutdown":
		return sv.Stop(ctx)
	case "kill":
		sv.Kill()
		return nil
	case "wipe":
		return os.RemoveAll(filepath.Join(s.dir, sv.Name))
	case "start":
		return sv.start(ctx)
	case "stop":
		return sv.Pause()
	case "continue":
		return sv.Resume()
	}
	return fmt.Errorf("unknown action %q", a.verb)
}

// recover restarts the killed servers and resumes the paused ones.
func (s *servers) recover(ctx context.Context) error {
	return proc.Parallel(s.list, func(sv *server) error {
		switch sv.State() {
		case proc.Killed, proc.Stopped:
			return sv.start(ctx)
		case proc.Paused:
			return sv.Resume()
		}
		return nil
	})
}

// check returns an error if a server has exited unexpectedly.
func (s *servers) check() (err error) {
	for _, sv := range s.list {
		err = errors.Join(err, sv.Err())
	}
	return err
}

// cpu returns a function that reports the CPU time that all servers have used since the call to
// cpu, or nil if that is unknown. Neither call may run concurrently with apply.
func (s *servers) cpu() (since func() *time.Duration) {
	before, known := s.cpuSoFar()
	return func() *time.Duration {
		now, ok := s.cpuSoFar()
		if !known || !ok {
			return nil
		}
		now -= before
		return &now
	}
}

func (s *servers) cpuSoFar() (total time.Duration, known bool) {
	for _, sv := range s.list {
		used, err := sv.Usage()
		if err != nil {
			return 0, false
		}
		total += used.CPU
	}
	return total, len(s.list) > 0
}

// resident returns the resident memory of each server that is alive, or nil if it is unknown.
func (s *servers) resident() (all []int64) {
	for _, sv := range s.list {
		if !sv.State().Alive() {
			continue
		}
		bytes, err := sysinfo.ResidentBytes(sv.PID())
		if err != nil {
			return nil
		}
		all = append(all, bytes)
	}
	return all
}

// endpoints returns the client addresses of the servers.
func (s *servers) endpoints() (addrs []string) {
	for _, sv := range s.list {
		addrs = append(addrs, sv.addr)
	}
	return addrs
}
