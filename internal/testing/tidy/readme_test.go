package tidy

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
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
var runnableDocuments = []string{"README.md", "docs/tutorial.md", "docs/engine/guide.md", "docs/engine/format.md", "docs/cluster/client.md"}

// TestReadmeBlocks runs the blocks of each runnable document in order, in a new directory that
// contains bin/. Blocks that start with make run at the root of the repository.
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
			work := t.TempDir()
			require.NoError(t, os.Symlink(bin, filepath.Join(work, "bin")))
			for _, b := range blocks {
				t.Run(fmt.Sprintf("line%d", b.line), func(t *testing.T) {
					got := b.run(t, top, work)
					if b.want != "" {
						require.Equal(t, b.want, got, "%s:%d: output differs from the text block that follows", doc, b.line)
					}
				})
			}
		})
	}
}

var usesTool = regexp.MustCompile(`(?m)^\s*(ldb|sst_dump|redis-cli|curl)\b`)

// run executes the block in the directory work and returns its stdout.
func (b *fenced) run(t *testing.T, top, work string) string {
	switch {
	case b.lang == "go":
		dir := newModule(t, b.text)
		command(t, dir, "go", "build", "-ldflags=-s", "-o", "program", ".") // -s links faster
		return command(t, work, filepath.Join(dir, "program"))
	case strings.TrimSpace(b.text) == "make test":
		t.Skip("make test-all runs make test itself")
	case strings.HasPrefix(b.text, "make "):
		testenv.Tool(t, "make")
		work = top
	}
	for _, tool := range usesTool.FindAllStringSubmatch(b.text, -1) {
		testenv.Tool(t, tool[1])
	}
	const killJobs = "trap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n" // in case the block fails
	return command(t, work, "bash", "-eu", "-o", "pipefail", "-c", killJobs+b.text)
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
