package runbook

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// result is the outcome of a command.
type result struct {
	command        string
	code           int
	stdout, stderr string
}

// err returns an error with the output unless the exit code is 0.
func (r result) err() error {
	if r.code != 0 {
		return fmt.Errorf("%s: exit code %d\n%s%s", r.command, r.code, r.stdout, r.stderr)
	}
	return nil
}

// execute runs a program to its end. It fails the test only if the program cannot be run.
func execute(t *testing.T, argv ...string) result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); !errors.As(err, new(*exec.ExitError)) {
		require.NoError(t, err)
	}
	return result{strings.Join(argv, " "), cmd.ProcessState.ExitCode(), stdout.String(), stderr.String()}
}

// succeed runs a program, requires exit code 0 and returns the standard output.
func succeed(t *testing.T, argv ...string) string {
	t.Helper()
	r := execute(t, argv...)
	require.NoError(t, r.err())
	return r.stdout
}

// offlineCommands lists the kvctl commands that do not connect to a cluster.
var offlineCommands = []string{"cert", "db", "sst", "wal", "manifest"}

// tryKvctl runs kvctl. It adds the flags that the runbook omits: the TLS flags, and the running
// nodes as --endpoint unless args has that flag.
func (c *cluster) tryKvctl(args ...string) result {
	c.t.Helper()
	argv := []string{filepath.Join(c.bin, "kvctl")}
	if !slices.Contains(offlineCommands, args[0]) || strings.HasPrefix(strings.Join(args, " "), "cert revoke") {
		if running := c.running(); len(running) > 0 && !slices.Contains(args, "--endpoint") {
			argv = append(argv, "--endpoint", endpoints(running))
		}
		files := c.admin()
		if c.tls {
			argv = append(argv, "--ca", files.CA, "--cert", files.Cert, "--key", files.Key)
		}
		argv = append(argv, "--timeout", "30s") // the tests may share a slow machine
	}
	return execute(c.t, append(argv, args...)...)
}

// kvctl is like tryKvctl, but requires exit code 0 and returns the standard output.
func (c *cluster) kvctl(args ...string) string {
	c.t.Helper()
	r := c.tryKvctl(args...)
	require.NoError(c.t, r.err())
	return r.stdout
}

// kvctl runs kvctl against this node only.
func (n *node) kvctl(args ...string) string {
	n.c.t.Helper()
	return n.c.kvctl(slices.Concat(args, []string{"--endpoint", n.addr})...)
}

// tryKvctl is like kvctl, but returns the result whatever the exit code.
func (n *node) tryKvctl(args ...string) result {
	n.c.t.Helper()
	return n.c.tryKvctl(slices.Concat(args, []string{"--endpoint", n.addr})...)
}

// tryStep runs a kvctl or kvnode command that the procedure contains. The remaining arguments are
// pairs of a placeholder in the command and its value.
func (c *cluster) tryStep(command string, placeholders ...string) result {
	c.t.Helper()
	c.requireDocumented(command)
	argv := strings.Fields(strings.NewReplacer(placeholders...).Replace(command))
	if argv[0] == "kvctl" {
		return c.tryKvctl(argv[1:]...)
	}
	argv[0] = filepath.Join(c.bin, argv[0])
	return execute(c.t, argv...)
}

// step is like tryStep, but requires exit code 0 and returns the standard output.
func (c *cluster) step(command string, placeholders ...string) string {
	c.t.Helper()
	r := c.tryStep(command, placeholders...)
	require.NoError(c.t, r.err())
	c.t.Logf("$ %s\n%s%s", strings.NewReplacer(placeholders...).Replace(command), r.stdout, r.stderr)
	return r.stdout
}

// commit commits the plan that kvctl cluster plan has printed, and waits until the change has
// finished.
func (c *cluster) commit(plan string) {
	c.t.Helper()
	id := regexp.MustCompile(`plan (\S+), for epoch`).FindStringSubmatch(plan)
	require.NotNil(c.t, id, "the plan has no ID: %s", plan)
	c.step("kvctl cluster commit ID", "ID", id[1])
	c.waitChange()
}

// procedures returns the runbook's sections by their headings, with runs of white space collapsed.
func procedures(t *testing.T) map[string]string {
	sections := map[string]string{}
	for _, section := range strings.Split(readFile(t, "docs/operating/runbook.md"), "\n## ")[1:] {
		heading, text, _ := strings.Cut(section, "\n")
		sections[heading] = strings.Join(strings.Fields(strings.ReplaceAll(text, "\\\n", "")), " ")
	}
	return sections
}

// requireDocumented requires that the current procedure contains a command or a message.
func (c *cluster) requireDocumented(text string) {
	c.t.Helper()
	section, ok := procedures(c.t)[c.procedure]
	require.True(c.t, ok, "the runbook has no section %q", c.procedure)
	require.True(c.t, strings.Contains(section, text), "the runbook's section %q does not contain %q", c.procedure, text)
}
