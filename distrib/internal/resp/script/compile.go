package script

import (
	"bytes"
	"fmt"
	"reflect"
	"strconv"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
	"github.com/yuin/gopher-lua/parse"
)

// gopher-lua differs from Lua 5.1 in ways that silently change results. This file corrects the
// syntax tree of a script, and numbers.go corrects the library. TestScriptsAgainstValkey has an
// example of each difference.
//
//   - A multiple assignment such as a, b = b, a overwrites a variable before it has read all
//     values.
//   - The assignment p = (f()) to a parameter overwrites other variables.
//   - Strings and literals become numbers by Go's rules, so that 010 is 8.
//   - Numbers become strings by Go's rules too.

// The global functions that convert an operand. No identifier in a script can have these names.
const toNumberName, toStringName = "(to number)", "(to string)"

const chunkName = "user_script"

func compile(source []byte) (*lua.FunctionProto, error) {
	chunk, err := parse.Parse(bytes.NewReader(source), chunkName)
	if err != nil {
		return nil, err
	}
	correctTree(reflect.ValueOf(chunk))
	return lua.Compile(chunk, chunkName)
}

// correctTree applies correctNode to all statements and expressions in v, innermost first.
func correctTree(v reflect.Value) {
	switch v.Kind() {
	case reflect.Interface:
		correctTree(v.Elem())
		if !v.IsNil() {
			v.Set(reflect.ValueOf(correctNode(v.Interface())))
		}
	case reflect.Pointer:
		correctTree(v.Elem())
	case reflect.Slice:
		for i := range v.Len() {
			correctTree(v.Index(i))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			correctTree(v.Field(i))
		}
	}
}

// correctNode returns the replacement for a statement or an expression.
func correctNode(node any) any {
	switch n := node.(type) {
	case *ast.AssignStmt:
		if call, ok := n.Rhs[0].(*ast.FuncCallExpr); (ok && call.AdjustRet) || len(n.Lhs) > 1 || len(n.Rhs) > 1 {
			return throughTemporaries(n)
		}
	case *ast.NumberExpr:
		if f, ok := parseNumber(n.Value); ok {
			n.Value = strconv.FormatFloat(f, 'g', -1, 64)
		}
	case *ast.ArithmeticOpExpr:
		convert(toNumberName, &n.Lhs, &n.Rhs)
	case *ast.UnaryMinusOpExpr:
		convert(toNumberName, &n.Expr)
	case *ast.NumberForStmt:
		convert(toNumberName, &n.Init, &n.Limit, &n.Step)
	case *ast.StringConcatOpExpr:
		convert(toStringName, &n.Lhs, &n.Rhs)
	}
	return node
}

// convert wraps operands in calls of the named function. An operand may be nil.
func convert(function string, operands ...*ast.Expr) {
	for _, e := range operands {
		if _, literal := (*e).(*ast.NumberExpr); *e != nil && !(literal && function == toNumberName) {
			*e = at(*e, &ast.FuncCallExpr{Func: at(*e, &ast.IdentExpr{Value: function}), Args: []ast.Expr{*e}, AdjustRet: true})
		}
	}
}

// at gives a new node the line numbers of origin, for error messages.
func at[N ast.PositionHolder](origin ast.PositionHolder, node N) N {
	node.SetLine(origin.Line())
	node.SetLastLine(origin.LastLine())
	return node
}

// throughTemporaries returns a block that evaluates the tables, keys and values of an assignment
// into local variables, and then assigns each value separately.
func throughTemporaries(s *ast.AssignStmt) ast.Stmt {
	locals := at(s, &ast.LocalAssignStmt{})
	temporary := func(value ...ast.Expr) ast.Expr {
		name := fmt.Sprintf("(temporary %d)", len(locals.Names))
		locals.Names, locals.Exprs = append(locals.Names, name), append(locals.Exprs, value...)
		return at(s, &ast.IdentExpr{Value: name})
	}
	for _, target := range s.Lhs {
		if field, ok := target.(*ast.AttrGetExpr); ok {
			field.Object, field.Key = temporary(field.Object), temporary(field.Key)
		}
	}
	locals.Exprs = append(locals.Exprs, s.Rhs...)
	block := make([]ast.Stmt, 1+len(s.Lhs))
	for i, target := range s.Lhs { // Lua assigns from right to left
		block[len(s.Lhs)-i] = at(s, &ast.AssignStmt{Lhs: []ast.Expr{target}, Rhs: []ast.Expr{temporary()}})
	}
	block[0] = locals
	return at(s, &ast.DoBlockStmt{Stmts: block})
}
