package tidy

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	codeBlock = regexp.MustCompile("(?ms)^```.*?^```")
	linked    = regexp.MustCompile(`\]\(([^)#]*)#?([^)]*)\)`)
	heading   = regexp.MustCompile(`(?m)^#+ (.*)$`)
	// notInAnchor matches the characters of a heading that GitHub omits from its anchor.
	notInAnchor = regexp.MustCompile(`[^\pL\pN _-]`)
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
	for _, pattern := range []string{"*.md", "deploy/*.md", "docs/*.md", "docs/*/*.md", "testdata/*/*.md"} {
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

// anchors returns the anchors of a document's headings.
func anchors(text string) (list []string) {
	for _, m := range heading.FindAllStringSubmatch(codeBlock.ReplaceAllString(text, ""), -1) {
		list = append(list, strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return list
}

func TestLinkedHeadingsExist(t *testing.T) {
	texts := documents(t)
	for name, text := range texts {
		for _, m := range linked.FindAllStringSubmatch(codeBlock.ReplaceAllString(text, ""), -1) {
			target, ok := texts[filepath.Join(filepath.Dir(name), cmp.Or(m[1], filepath.Base(name)))]
			if ok && m[2] != "" && !slices.Contains(anchors(target), m[2]) {
				t.Errorf("%s links to %s#%s, but there is no such heading", name, m[1], m[2])
			}
		}
	}
}

// TestDocumentLength limits the words on the hand-written pages. It exempts only the pages that a
// program generates from help texts or from measurements.
func TestDocumentLength(t *testing.T) {
	generated := regexp.MustCompile(`docs/(results/(benchmarks|endurance|redis)|reference/(config|metrics|kvnode|kvctl|kvbench))\.md`)
	texts, total, firstPath := documents(t), 0, 0
	for name, text := range texts {
		if !generated.MatchString(filepath.ToSlash(name)) {
			total += len(strings.Fields(text))
		}
	}
	for _, name := range []string{"README.md", "docs/tutorial.md", "docs/operating/deploy.md"} {
		require.Contains(t, texts, filepath.Join(root, name))
		firstPath += len(strings.Fields(texts[filepath.Join(root, name)]))
	}
	t.Logf("%d words in total, %d on the path to a secured cluster with backups", total, firstPath)
	require.LessOrEqual(t, total, 60_000)
	require.LessOrEqual(t, firstPath, 5_000)
}

func TestDeadPathRule(t *testing.T) {
	require.Empty(t, deadPaths(root, "[a](README.md) [b](https://example.com/x) [c](README.md#embed-it) `engine/open.go` `go test ./engine`"))
	require.Len(t, deadPaths(root, "[a](NONE.md) `engine/none.go`"), 2)
}
