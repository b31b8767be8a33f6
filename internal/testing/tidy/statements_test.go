package tidy

import (
	"go/ast"
	"go/token"
	"go/types"
	"testing"

	"github.com/stretchr/testify/require"
)

// hiddenStatements describes the statements that share a line with the one before them, and the
// initializers that do other work than computing the tested value.
func hiddenStatements(f *source) (problems []string) {
	checkList := func(list []ast.Stmt) {
		for i := 1; i < len(list); i++ {
			if at := f.at(list[i].Pos()); at == f.at(list[i-1].End()) {
				problems = append(problems, at+": write one statement per line")
			}
		}
	}
	checkInit := func(init ast.Stmt, tests ...ast.Node) {
		if init != nil && !computesTestedValue(init, tests) {
			problems = append(problems, f.at(init.Pos())+": the initializer does more than compute the tested value: move it to its own line")
		}
	}
	for node := range ast.Preorder(f.ast) {
		switch n := node.(type) {
		case *ast.BlockStmt:
			checkList(n.List)
		case *ast.CaseClause:
			checkList(n.Body)
		case *ast.CommClause:
			checkList(n.Body)
		case *ast.IfStmt:
			checkInit(n.Init, n.Cond)
		case *ast.SwitchStmt:
			checkInit(n.Init, switchTests(n)...)
		case *ast.TypeSwitchStmt:
			checkInit(n.Init, n.Assign)
		}
	}
	return problems
}

// switchTests returns the expressions that select a branch of s.
func switchTests(s *ast.SwitchStmt) (tests []ast.Node) {
	if s.Tag != nil {
		tests = append(tests, s.Tag)
	}
	for _, clause := range s.Body.List {
		for _, e := range clause.(*ast.CaseClause).List {
			tests = append(tests, e)
		}
	}
	return tests
}

// computesTestedValue reports whether init is a plain assignment whose targets occur in tests. If
// one expression has several results, it is enough to test one of them.
func computesTestedValue(init ast.Stmt, tests []ast.Node) bool {
	assign, ok := init.(*ast.AssignStmt)
	if !ok || (assign.Tok != token.ASSIGN && assign.Tok != token.DEFINE) {
		return false
	}
	occurs := map[string]bool{}
	fieldNames := map[ast.Expr]bool{} // it.err does not test err
	for _, test := range tests {
		for node := range ast.Preorder(test) {
			if s, ok := node.(*ast.SelectorExpr); ok {
				fieldNames[s.Sel] = true
			}
			if e, ok := node.(ast.Expr); ok && !fieldNames[e] {
				occurs[types.ExprString(e)] = true
			}
		}
	}
	tested := 0
	for _, target := range assign.Lhs {
		if occurs[types.ExprString(target)] {
			tested++
		}
	}
	return tested >= len(assign.Rhs)
}

// mixedOperators describes the expressions that rely on the precedence of && over ||.
func mixedOperators(f *source) (problems []string) {
	isAnd := func(e ast.Expr) bool {
		b, ok := e.(*ast.BinaryExpr)
		return ok && b.Op == token.LAND
	}
	for node := range ast.Preorder(f.ast) {
		if b, ok := node.(*ast.BinaryExpr); ok && b.Op == token.LOR && (isAnd(b.X) || isAnd(b.Y)) {
			problems = append(problems, f.at(b.OpPos)+": put parentheses where && meets ||")
		}
	}
	return problems
}

func TestStatements(t *testing.T) {
	for _, f := range repository(t) {
		report(t, hiddenStatements(f))
		report(t, mixedOperators(f))
	}
}

func TestStatementRules(t *testing.T) {
	check := func(rule func(*source) []string, cases map[string]bool) {
		for code, bad := range cases {
			f, err := parse("x/x.go", []byte("package x\n\nfunc _() {\n"+code+"\n}\n"))
			require.NoError(t, err)
			require.Equal(t, bad, len(rule(f)) > 0, code)
		}
	}
	check(hiddenStatements, map[string]bool{
		"if v, err := f(); err != nil {}":   false,
		"if s.n = f(); s.n > 0 {}":          false,
		"switch n := f(); { case n > 0: }":  false,
		"switch n := f(); n {}":             false,
		"for i := 0; i < n; i++ {}":         false,
		"if f(); ok {}":                     true,
		"if ok {} else if n++; n > 0 {}":    true,
		"if n -= 2; n > 0 {}":               true,
		"if c <- n; n > 0 {}":               true,
		"if err := f(); it.err == nil {}":   true,
		"if a, b = f(), g(); a {}":          true,
		"switch n = f(); { case ok: g(n) }": true,
		"switch f(); v.(type) {}":           true,
		"go func() { f(); g() }()":          true,
		"switch { default: f(); g() }":      true,
		"select { default: f(); g() }":      true,
	})
	check(mixedOperators, map[string]bool{
		"_ = (a && b) || c || d": false,
		"_ = a && (b || c)":      false,
		"_ = a && b || c":        true,
		"_ = a || b && c":        true,
	})
}
