package tidy

import (
	"fmt"
	"go/ast"
	"go/token"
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

// vaguePronoun matches pronouns that take the place of a sentence's subject. The rule is crude,
// but it makes the author name the caller, the replica or the flusher.
var vaguePronoun = regexp.MustCompile(`(?i)\b(who(ever)?|(some|no)body)\b`)

// badProse describes the long comment lines of a file, and the vague pronouns in its comments and
// messages.
func badProse(f *source) (problems []string) {
	checkWords := func(at token.Pos, text string) {
		if word := vaguePronoun.FindString(text); word != "" {
			problems = append(problems, fmt.Sprintf("%s: %q: name the subject instead", f.at(at), word))
		}
	}
	lineHasCode := codeLines(f)
	for _, group := range f.ast.Comments {
		for _, c := range group.List {
			checkWords(c.Pos(), c.Text)
			at := f.fset.Position(c.Pos())
			columns := (at.Column-1)*tabWidth + utf8.RuneCountInString(c.Text)
			if columns > maxCommentColumns && strings.HasPrefix(c.Text, "// ") && !lineHasCode[at.Line] {
				problems = append(problems, fmt.Sprintf("%s: comment has %d columns, the limit is %d", f.at(c.Pos()), columns, maxCommentColumns))
			}
		}
	}
	ast.Inspect(f.ast, func(node ast.Node) bool {
		if s, ok := node.(*ast.BasicLit); ok && s.Kind == token.STRING && strings.Contains(s.Value, " ") {
			checkWords(s.Pos(), s.Value)
		}
		return true
	})
	return problems
}

func TestProse(t *testing.T) {
	for _, f := range repository(t) {
		report(t, badProse(f))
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
		"// The whole batch is written.":            false,
		"// W" + "ho is late waits.":                true,
		`const s = "no` + `body answered the call"`: true,
		"// " + strings.Repeat("x", 97):             false,
		"// " + strings.Repeat("x", 98):             true,
		"var x int // " + strings.Repeat("x", 98):   false,
	} {
		f, err := parse("x/x.go", []byte("package x\n\n"+code+"\n\nvar y int\n"))
		require.NoError(t, err)
		require.Equal(t, bad, len(badProse(f)) > 0, code)
	}
}
