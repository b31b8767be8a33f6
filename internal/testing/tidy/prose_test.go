package tidy

import (
	"fmt"
	"go/ast"
	"regexp"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

const (
	maxCommentColumns = 100
	tabWidth          = 4
)

// longComments describes the comment lines that are too wide.
func longComments(f *source) (problems []string) {
	lineHasCode := codeLines(f)
	for _, group := range f.ast.Comments {
		for _, c := range group.List {
			at := f.fset.Position(c.Pos())
			columns := (at.Column-1)*tabWidth + utf8.RuneCountInString(c.Text)
			if columns > maxCommentColumns && strings.HasPrefix(c.Text, "// ") && !lineHasCode[at.Line] {
				problems = append(problems, fmt.Sprintf("%s: comment has %d columns, the limit is %d", f.at(c.Pos()), columns, maxCommentColumns))
			}
		}
	}
	return problems
}

func codeLines(f *source) map[int]bool {
	lines := map[int]bool{}
	ast.Inspect(f.ast, func(n ast.Node) bool {
		switch n.(type) {
		case nil, *ast.Comment, *ast.CommentGroup, *ast.File:
			return n != nil
		}
		lines[f.fset.Position(n.Pos()).Line] = true
		lines[f.fset.Position(n.End()).Line] = true
		return true
	})
	return lines
}

func TestProse(t *testing.T) {
	for _, f := range repository(t) {
		report(t, longComments(f))
	}
}

func TestDocumentsHaveNoPlaceholders(t *testing.T) {
	placeholder := regexp.MustCompile(`\b(FILL|TODO|TBD|XXX)`)
	for name, text := range documents(t) {
		if word := placeholder.FindString(text); word != "" {
			t.Errorf("%s contains the placeholder %s", name, word)
		}
	}
}

func TestProseRules(t *testing.T) {
	for code, bad := range map[string]bool{
		"// The whole batch is written.":          false,
		"// " + strings.Repeat("x", 97):           false,
		"// " + strings.Repeat("x", 98):           true,
		"var x int // " + strings.Repeat("x", 98): false,
	} {
		f, err := parse("x/x.go", []byte("package x\n\n"+code+"\n\nvar y int\n"))
		require.NoError(t, err)
		require.Equal(t, bad, len(longComments(f)) > 0, code)
	}
}
