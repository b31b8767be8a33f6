package child

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// peersName is the name of the executable that contains the third-party engines.
const peersName = "kvbench-peers"

// FindPeers returns the path of kvbench-peers, which is in the directory of the current executable.
// If the executable or the working directory is inside Cambium's source tree, FindPeers first
// rebuilds kvbench-peers as "make peers" does. It reports progress through logf.
func FindPeers(ctx context.Context, logf func(format string, args ...any)) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	path := filepath.Join(filepath.Dir(self), peersName)
	info, err := os.Stat(path)
	exists := err == nil && info.Mode().IsRegular()
	cwd, _ := os.Getwd()
	for _, dir := range []string{filepath.Dir(self), cwd} {
		source, ok := peersSource(dir)
		if !ok {
			continue
		}
		if !exists {
			logf("building %s from %s: the first build takes a few minutes\n", peersName, source)
		}
		cmd := exec.CommandContext(ctx, filepath.Join(source, "..", "..", ".ci", "tools"), "peers-build", path)
		out, err := cmd.CombinedOutput()
		if err == nil {
			return path, nil
		}
		if exists {
			logf("cannot rebuild %s from %s (%v): using the existing binary from %s\n", peersName, source, err, info.ModTime().Format("2006-01-02 15:04"))
			return path, nil
		}
		return "", fmt.Errorf("build %s in %s: %w\n%s\n  try: make peers, which reports missing dependencies",
			peersName, source, err, bytes.TrimSpace(out))
	}
	if exists {
		return path, nil
	}
	return "", cli.Usagef("third-party engines need %s, but %s does not exist and no source tree was found: run make peers in Cambium's source tree",
		peersName, path)
}

// peersSource looks for perf/peers in dir and its ancestors.
func peersSource(dir string) (string, bool) {
	for {
		source := filepath.Join(dir, "perf", "peers")
		if _, err := os.Stat(filepath.Join(source, "go.mod")); err == nil {
			return source, true
		}
		up := filepath.Dir(dir)
		if up == dir {
			return "", false
		}
		dir = up
	}
}

// HasEngine reports whether the conditions that kvbench-peers returned include the engine, which
// means that kvbench-peers supports it.
func HasEngine(conditions []report.Condition, engine string) bool {
	for _, row := range conditions {
		if row.Values[engine] != "" {
			return true
		}
	}
	return false
}

// QueryConditions runs kvbench-peers to get the table of conditions for cfg.
func QueryConditions(ctx context.Context, program string, cfg workload.Config) ([]report.Condition, error) {
	text, err := json.Marshal(cfg)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, program, ConditionsCommand)
	cmd.Stdin = bytes.NewReader(text)
	cmd.SysProcAttr = host.KillWithParent()
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s conditions: %w\n  try: make peers, in case kvbench-peers is older than kvbench", program, err)
	}
	var rows []report.Condition
	if err := json.Unmarshal(out, &rows); err != nil {
		return nil, fmt.Errorf("%s conditions: %w", program, err)
	}
	return rows, nil
}
