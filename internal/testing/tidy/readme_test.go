package tidy

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// fenced is a fenced code block of a Markdown document.
type fenced struct {
	line int    // number of the first line of content
	lang string // "sh", "go"
	text string
	want string // expected stdout; empty if the output is not checked
}

// fencedBlocks returns the sh and go blocks of a document in order. A text block is the expected
// output of the block before it. Blocks in any other language are illustrations and are ignored.
func fencedBlocks(doc string) (blocks []fenced, err error) {
	var open *fenced
	n := 0
	for line := range strings.Lines(doc) {
		n++
		fence, isFence := strings.CutPrefix(strings.TrimRight(line, "\n"), "```")
		switch {
		case open == nil && isFence:
			open = &fenced{line: n + 1, lang: fence}
		case open == nil:
		case !isFence:
			open.text += line
		case open.lang != "text" && open.lang != "sh" && open.lang != "go":
			open = nil
		case open.lang != "text":
			blocks = append(blocks, *open)
			open = nil
		case len(blocks) == 0 || blocks[len(blocks)-1].want != "":
			return nil, fmt.Errorf("line %d: text block does not follow an sh or go block", open.line)
		default:
			blocks[len(blocks)-1].want = open.text
			open = nil
		}
	}
	if open != nil {
		return nil, fmt.Errorf("line %d: block is not closed", open.line)
	}
	return blocks, nil
}

// runnableDocuments lists the documents whose blocks a reader can run from top to bottom.
var runnableDocuments = []string{"README.md", "docs/tutorial.md", "docs/engine/tutorial.md", "docs/engine/guide.md", "docs/engine/format.md"}

// TestReadmeBlocks runs the blocks of each runnable document in order, in one shell. Its new
// directory contains bin/, and is next to a link named cambium to the repository. Blocks that start
// with make run at the root of the repository.
func TestReadmeBlocks(t *testing.T) {
	testenv.Slow(t)
	testenv.ClearSettings()
	top, err := filepath.Abs(root)
	require.NoError(t, err)
	bin := testenv.Commands(t, "kvnode", "kvctl", "kvbench")
	for _, doc := range runnableDocuments {
		t.Run(doc, func(t *testing.T) {
			text, err := os.ReadFile(filepath.Join(root, doc))
			require.NoError(t, err)
			blocks, err := fencedBlocks(string(text))
			require.NoError(t, err)
			require.NotEmpty(t, blocks)
			for _, b := range blocks {
				for _, tool := range usesTool.FindAllStringSubmatch(b.text, -1) {
					testenv.Tool(t, tool[1])
				}
			}
			work := filepath.Join(t.TempDir(), "work")
			require.NoError(t, os.Mkdir(work, 0o755))
			require.NoError(t, os.Symlink(top, filepath.Join(work, "../cambium")))
			require.NoError(t, os.Symlink(bin, filepath.Join(work, "bin")))
			sh := startShell(t, work, bin)
			for _, b := range blocks {
				t.Run(fmt.Sprintf("line%d", b.line), func(t *testing.T) {
					got := b.run(t, top, sh)
					if b.want != "" {
						require.Equal(t, b.want, got, "%s:%d: output differs from the text block that follows", doc, b.line)
					}
				})
			}
		})
	}
}

var usesTool = regexp.MustCompile(`(?m)^\s*(ldb|sst_dump|redis-cli|curl)\b`)

// run executes the block and returns its stdout. It only saves a Go block that names its file.
func (b *fenced) run(t *testing.T, top string, sh *shell) string {
	switch {
	case strings.HasPrefix(b.text, "// main.go\n"):
		require.NoError(t, os.WriteFile(filepath.Join(sh.dir, "main.go"), []byte(b.text), 0o644))
		return ""
	case b.lang == "go":
		dir := newModule(t, b.text)
		command(t, dir, "go", "build", "-ldflags=-s", "-o", "program", ".") // -s links faster
		return command(t, sh.dir, filepath.Join(dir, "program"))
	case strings.TrimSpace(b.text) == "make test":
		t.Skip("make test-all runs make test itself")
	case strings.HasPrefix(b.text, "make "):
		testenv.Tool(t, "make")
		return command(t, top, "bash", "-ec", b.text)
	}
	return sh.run(t, b.text)
}

// shell is a bash process that keeps its variables and jobs between the blocks of a document.
type shell struct {
	dir, outputDir string
	input          io.Writer
	finished       *bufio.Reader // has a line for each block that has succeeded
}

// startShell starts a shell in dir, with bin in its path. The shell and its jobs end with the test.
func startShell(t *testing.T, dir, bin string) *shell {
	sh := &shell{dir: dir, outputDir: t.TempDir()}
	cmd := exec.Command("bash", "-eu", "-o", "pipefail")
	cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Setpgid: true}
	cmd.Env = append(cmd.Environ(), "PATH="+bin+":"+os.Getenv("PATH"), "OUTPUT="+sh.outputDir)
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	finished, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails if all have ended
		_ = cmd.Wait()
	})
	sh.input, sh.finished = input, bufio.NewReader(finished)
	return sh
}

// run executes a script and returns its stdout. A failure ends the shell.
func (sh *shell) run(t *testing.T, script string) string {
	// Without the subshell, bash -e would ignore a failure on the left of a final &&.
	_, err := fmt.Fprintf(sh.input, "{\n%s} </dev/null >$OUTPUT/stdout 2>$OUTPUT/stderr\n(exit $?)\necho\n", script)
	require.NoError(t, err, "an earlier block has failed")
	_, err = sh.finished.ReadString('\n')
	stdout, _ := os.ReadFile(filepath.Join(sh.outputDir, "stdout")) // missing after a syntax error
	stderr, _ := os.ReadFile(filepath.Join(sh.outputDir, "stderr"))
	require.NoError(t, err, "%s%s%s", script, stdout, stderr)
	return string(stdout)
}

// command runs a program in dir and returns its stdout. If the program fails, so does the test.
func command(t *testing.T, dir, name string, args ...string) string {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s %s: %v\n%s%s", name, strings.Join(args, " "), err, stdout.String(), stderr.String())
	}
	return stdout.String()
}

func TestFencedBlocks(t *testing.T) {
	got, err := fencedBlocks("# T\n\n```sh\na\nb\n```\n\nsays\n\n```text\nx\n```\n```go\npackage main\n```\n")
	require.NoError(t, err)
	require.Equal(t, []fenced{{4, "sh", "a\nb\n", "x\n"}, {14, "go", "package main\n", ""}}, got)
	for _, bad := range []string{"```sh\na\n", "```text\nx\n```\n", "```sh\na\n```\n```text\nx\n```\n```text\ny\n```\n"} {
		_, err := fencedBlocks(bad)
		require.Error(t, err, bad)
	}
}
