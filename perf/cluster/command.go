package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/proc"
	"github.com/cambiumdb/cambium/perf/internal/child"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
	perfreport "github.com/cambiumdb/cambium/perf/internal/report"
)

// Command is one invocation of `kvbench cluster`, with its flags already parsed.
type Command struct {
	Config    Config
	Sizes     []int   // if not empty, the values of Config.Nodes to measure, one after another
	KeyCounts []int64 // the same for Config.Keys
	Dir       string  // working directory; if empty, a temporary one is used and removed
	JSON      string  // file for the JSON report; "-" writes it to Stdout and the text to Stderr
	Markdown  string  // file in which to add or replace the section named Title
	Title     string
	SVG       string // file for the chart of a scenario
	Profile   string // directory for CPU profiles of the load generator and the nodes
	Strict    bool   // return an error if a performance target is missed
	Args      []string
	Stdout    *os.File // receives the report
	Stderr    *os.File // receives progress messages
}

const (
	keySize     = 16
	opTimeout   = 5 * time.Second
	warmup      = 2 * time.Second // unmeasured load before each step
	prefixBytes = keySize - loadgen.KeyDigits
)

// Run runs the benchmark and writes the reports. It leaves no processes or temporary files behind.
func (c *Command) Run(ctx context.Context) (err error) {
	configs, err := c.configs()
	if err != nil {
		return err
	}
	text := perfreport.NewText(c.Stdout)
	out := io.Writer(c.Stdout)
	if c.JSON == "-" {
		text = perfreport.NewText(c.Stderr)
	} else if c.JSON != "" {
		f, err := os.Create(c.JSON) // fail early if the path is not writable
		if err != nil {
			return fmt.Errorf("--json: %w", err)
		}
		defer func() { err = errors.Join(err, f.Close()) }()
		out = f
	}
	dir, done, err := host.WorkDir(c.Dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, done()) }()
	b := &bench{cfg: c.Config, dir: dir, progressf: func(format string, args ...any) { fmt.Fprintf(c.Stderr, format, args...) }}
	if c.Profile != "" {
		if b.profileDir, err = filepath.Abs(c.Profile); err != nil {
			return err
		}
		if err := os.MkdirAll(b.profileDir, 0o777); err != nil {
			return fmt.Errorf("--profile: %w", err)
		}
	}
	if err := b.findPrograms(ctx); err != nil {
		return err
	}
	var reports []*report
	for _, b.cfg = range configs {
		rep := newReport(b.cfg, c.Args, dir, time.Now())
		if rep.Fairness, err = fairness(b.cfg); err != nil {
			return err
		}
		text.Fairness(rep.Fairness, b.cfg.engines())
		if err := b.runRounds(ctx, rep); err != nil {
			return err
		}
		rep.computeVerdicts()
		rep.print(text)
		reports = append(reports, rep)
	}
	printSizes(text, reports)
	return c.write(reports, out)
}

// LoadCommand is the hidden subcommand with which Command.Run starts the current executable as a
// load generator. The executable must respond to it by calling ServeLoad.
const LoadCommand = loadgen.Subcommand

// ServeLoad runs the load generator for Cambium. It reads requests from in and writes results to
// out until in is closed.
func ServeLoad(ctx context.Context, in io.Reader, out io.Writer) error {
	return loadgen.Serve(ctx, loadgen.Targets{loadgen.Cambium: loadgen.OpenCambium}, in, out)
}

func (c *Command) write(reports []*report, out io.Writer) error {
	var problems []string
	for _, rep := range reports {
		if c.JSON != "" {
			if err := perfreport.WriteJSON(out, rep); err != nil {
				return fmt.Errorf("--json: %w", err)
			}
		}
		problems = append(problems, rep.problems()...)
		if c.Strict {
			problems = append(problems, rep.missedTargets()...)
		}
	}
	if c.Markdown != "" {
		if err := writeSection(reports, c.Markdown, cmp.Or(c.Title, perfreport.CommandLine(c.Args))); err != nil {
			return fmt.Errorf("--markdown: %w", err)
		}
	}
	if c.SVG != "" {
		if err := os.WriteFile(c.SVG, scenarioChart(reports), 0o666); err != nil {
			return fmt.Errorf("--svg: %w", err)
		}
		fmt.Fprintf(c.Stderr, "wrote the chart to %s\n", c.SVG)
	}
	if problems != nil {
		return &cli.CheckError{Problems: problems}
	}
	return nil
}

// writeSection writes the reports as one Markdown section. With several, the conditions differ, so
// each report is preceded by its own.
func writeSection(reports []*report, path, title string) error {
	var tables strings.Builder
	text := perfreport.NewText(&tables)
	head := perfreport.Report{Origin: reports[0].Origin}
	engines := reports[0].Config.engines()
	for _, r := range reports {
		if len(reports) == 1 {
			head.Fairness = r.Fairness
		} else {
			text.Fairness(r.Fairness, engines)
		}
		r.print(text)
	}
	printSizes(text, reports)
	return perfreport.WriteSection(path, title, head.Section(title, tables.String(), engines))
}

// bench holds the state shared by all rounds of a benchmark.
type bench struct {
	cfg          Config
	dir          string
	progressf    func(format string, args ...any)
	profileDir   string   // absolute path, or empty for no profiling
	ownProgram   []string // path and argv[0] of the load generator for Cambium
	peersProgram []string // path of the load generator for the other systems
}

// findPrograms locates the load generator executables.
func (b *bench) findPrograms(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	b.ownProgram = []string{self, os.Args[0]}
	if len(b.cfg.Peers) == 0 {
		return nil
	}
	peers, err := child.FindPeers(ctx, b.progressf)
	b.peersProgram = []string{peers}
	return err
}

// runRounds measures every engine in every round, and rotates their order between rounds.
func (b *bench) runRounds(ctx context.Context, rep *report) error {
	if b.cfg.Scenario == upkeep {
		run, err := b.measureUpkeep(ctx)
		rep.Runs = append(rep.Runs, run)
		return err
	}
	for round := range b.cfg.Rounds {
		if b.cfg.HotKey {
			b.progressf("round %d of %d\n", round+1, b.cfg.Rounds)
			run, err := b.measureHotKey(ctx, round)
			if err != nil {
				return err
			}
			rep.Runs = append(rep.Runs, run)
			continue
		}
		engines := b.cfg.engines()
		first := round % len(engines)
		engines = slices.Concat(engines[first:], engines[:first])
		size := 1
		if b.interleaved() {
			size = len(engines)
		}
		for group := range slices.Chunk(engines, size) {
			b.progressf("round %d of %d: %s\n", round+1, b.cfg.Rounds, strings.Join(group, ", "))
			runs, err := b.measure(ctx, round, group)
			if err != nil {
				return err
			}
			rep.Runs = append(rep.Runs, runs...)
		}
	}
	return nil
}

// measure starts servers for the given engines and runs all steps against them.
func (b *bench) measure(ctx context.Context, round int, engines []string) (runs []engineRun, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var all []*engineBench
	defer func() {
		if err != nil {
			cancel() // kills load generators that would not exit on their own
		}
		for _, m := range all {
			err = errors.Join(err, m.tearDown())
		}
	}()
	for _, engine := range engines {
		m := &engineBench{bench: b, result: engineRun{Round: round, Engine: engine}}
		all = append(all, m)
		if err := m.setUp(ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", engine, err)
		}
	}
	if err := b.runSteps(ctx, all); err != nil {
		return nil, err
	}
	for _, m := range all {
		runs = append(runs, m.result)
	}
	return runs, nil
}

// setUp starts the servers and the load generator. The caller must call tearDown even if setUp
// fails.
func (m *engineBench) setUp(ctx context.Context) (err error) {
	engine := m.result.Engine
	m.dir = filepath.Join(m.bench.dir, m.cfg.dataDir(engine, m.result.Round))
	addrs, err := claimData(m.dir)
	if err != nil {
		return err
	}
	m.result.Reused = len(addrs) > 0
	unix.Sync() // do not charge this engine for earlier writes that are still in the page cache
	s := &servers{supervisor: proc.NewSupervisor(), dir: m.dir, addrs: addrs}
	if err := s.start(ctx, engine, m.cfg); err != nil {
		s.supervisor.Close()
		return err
	}
	m.servers = s
	if engine == loadgen.Cambium && len(s.list) > 0 { // new nodes may still be rebuilding
		if err := awaitConvergence(ctx, s.endpoints(), &recovery{}); err != nil {
			return err
		}
	}
	if m.cfg.Partition && !m.result.Reused {
		if err := s.kvctl(ctx, "namespace", "create", partitionNamespace, "--ordered"); err != nil {
			return err
		}
	}
	program := m.ownProgram
	if engine != loadgen.Cambium {
		program = m.peersProgram
	}
	m.generator, err = loadgen.Start(ctx, s.supervisor, program, m.job())
	return err
}

// tearDown stops all processes and removes their data, unless Config.Reuse is set. It returns an
// error if a server exited unexpectedly. Further calls do nothing.
func (m *engineBench) tearDown() (err error) {
	if m.generator != nil {
		err = m.generator.Close()
	}
	if m.servers != nil {
		err = errors.Join(m.servers.check(), err)
		m.servers.supervisor.Close()
	}
	m.generator, m.servers = nil, nil
	if m.cfg.Reuse {
		return err
	}
	return errors.Join(err, os.RemoveAll(m.dir))
}

func (m *engineBench) job() loadgen.Job {
	endpoints := m.servers.endpoints()
	if len(endpoints) == 0 {
		endpoints = m.cfg.Endpoints
	}
	job := loadgen.Job{
		Engine: m.result.Engine, Endpoints: endpoints, Consistency: m.cfg.Consistency, Clients: m.cfg.Clients, Keys: m.cfg.Keys, Prefix: m.prefix(),
		ValueSize: int(m.cfg.ValueSize), Compressible: m.cfg.Compressible, Timeout: opTimeout, Seed: m.cfg.Seed,
	}
	if m.cfg.Scenario != "" { // earlier generators may have written the keys
		job.BaseVersion = uint64(time.Now().UnixMicro())
		job.Filled = m.result.Reused
	}
	if m.cfg.Scenario == upkeep {
		job.LinearizableEvery = linearizableEvery
	}
	if m.cfg.Partition {
		job.Namespace = partitionNamespace
		job.Prefix = partitionPrefix
	}
	return job
}

// prefix returns the key prefix. For an existing cluster it depends on the time, so that the keys
// differ from those of earlier runs.
func (b *bench) prefix() string {
	if len(b.cfg.Endpoints) == 0 {
		return "bench:"
	}
	s := fmt.Sprintf("%0*x", prefixBytes, time.Now().UnixMilli())
	return s[len(s)-prefixBytes:]
}
