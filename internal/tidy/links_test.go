package tidy

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	codeBlock = regexp.MustCompile("(?ms)^```.*?^```")
	linked    = regexp.MustCompile(`\]\(([^)#]+)[^)]*\)`)
	// quotedPath matches a path from the root of the repository in backticks.
	quotedPath = regexp.MustCompile("`((?:adapters|cmd|compaction|deploy|distrib|docs|engine|fuzz|internal|memtable|perf|sstable|wal)/[\\w./-]+)`")
)

// deadPaths describes the links and quoted paths in a document that do not resolve. dir is the
// document's directory.
func deadPaths(dir, text string) (problems []string) {
	text = codeBlock.ReplaceAllString(text, "")
	gone := func(path string) bool {
		_, err := os.Stat(path)
		return err != nil
	}
	for _, m := range linked.FindAllStringSubmatch(text, -1) {
		if !strings.Contains(m[1], "://") && gone(filepath.Join(dir, m[1])) {
			problems = append(problems, fmt.Sprintf("links to %s, which does not exist", m[1]))
		}
	}
	for _, m := range quotedPath.FindAllStringSubmatch(text, -1) {
		if gone(filepath.Join(root, m[1])) {
			problems = append(problems, fmt.Sprintf("names %s, which does not exist", m[1]))
		}
	}
	return problems
}

// documents returns the text of every Markdown document, by path.
func documents(t *testing.T) map[string]string {
	texts := map[string]string{}
	for _, pattern := range []string{"*.md", "deploy/*.md", "docs/*.md", "docs/*/*.md"} {
		names, err := filepath.Glob(filepath.Join(root, pattern))
		require.NoError(t, err)
		for _, name := range names {
			text, err := os.ReadFile(name)
			require.NoError(t, err)
			texts[name] = string(text)
		}
	}
	require.Greater(t, len(texts), 5)
	return texts
}

func TestDocumentPathsExist(t *testing.T) {
	for name, text := range documents(t) {
		for _, p := range deadPaths(filepath.Dir(name), text) {
			t.Errorf("%s %s", name, p)
		}
	}
}

func TestDeadPathRule(t *testing.T) {
	require.Empty(t, deadPaths(root, "[a](README.md) [b](https://example.com/x) [c](README.md#embed-it) `engine/open.go` `go test ./engine`"))
	require.Len(t, deadPaths(root, "[a](NONE.md) `engine/none.go`"), 2)
}
