package tidy

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestRulesPageQuotesTests checks that every block of docs/cluster/rules.md is an excerpt of a
// test. The comment before a block names the file of that test.
func TestRulesPageQuotesTests(t *testing.T) {
	page, err := os.ReadFile(filepath.Join(root, "docs/cluster/rules.md"))
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?s)<!-- from (\\S+) -->\n```\\w+\n(.*?)```\n").FindAllStringSubmatch(string(page), -1)
	require.NotEmpty(t, blocks)
	require.Len(t, blocks, strings.Count(string(page), "```")/2, "every block needs a comment with its source")
	for _, b := range blocks {
		source, err := os.ReadFile(filepath.Join(root, b[1]))
		require.NoError(t, err)
		require.True(t, strings.Contains(string(source), b[2]), "%s does not contain this block:\n%s", b[1], b[2])
	}
}
