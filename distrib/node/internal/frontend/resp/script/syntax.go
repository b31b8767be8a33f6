package script

import (
	"regexp"
	"slices"
	"strings"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
	"github.com/yuin/gopher-lua/parse"
)

// Together, these stay below the 200 levels that Lua's parser allows.
const maxTreeDepth, maxParentheses = 150, 40

var (
	newlines       = strings.NewReplacer("\r\n", "\n", "\n\r", "\n", "\r", "\n")
	numberSuffix   = regexp.MustCompile(`^[\w.]`)
	largeEscape    = regexp.MustCompile(`(?s)^["']([^\\]|\\.)*\\(25[6-9]|2[6-9]\d|[3-9]\d\d)`)
	nestedBrackets = regexp.MustCompile(`\[\[(\]?[^\]])*\]?\[\[`)
)

// checkTokens refuses the syntax errors that gopher-lua's parser has accepted in source.
func checkTokens(source string) {
	lineStarts := []int{0}
	for line := range strings.Lines(source) {
		lineStarts = append(lineStarts, lineStarts[len(lineStarts)-1]+len(line))
	}
	offset := func(p ast.Position) int { return lineStarts[p.Line-1] + p.Column }
	scanner := parse.NewScanner(strings.NewReader(source), chunkName)
	previous, end, parentheses, inSignature := parse.TDo, 0, 0, false
	after := func(types ...int) bool { return slices.Contains(types, previous) }
	for {
		token, _ := scanner.Scan(&parse.Lexer{}) // the parser has reported any error
		gap, text := source[end:], ""
		if token.Type != parse.EOF {
			start := offset(token.Pos) - 1
			gap, end = source[end:start], offset(scanner.Pos)
			text = source[start:end]
		}
		refuseIf(strings.Contains(gap, "--[[") && nestedBrackets.MatchString(gap), "[[ inside a long comment")
		switch token.Type {
		case parse.EOF:
			return
		case parse.TNumber:
			refuseIf(numberSuffix.MatchString(source[end:min(end+1, len(source))]), "a malformed number")
		case parse.TString:
			refuseIf(strings.Contains(text, `\`) && largeEscape.MatchString(text), `an escape above \255`)
			refuseIf(strings.HasPrefix(text, "[[") && nestedBrackets.MatchString(text), "[[ inside a long string")
		case ';', ',':
			refuseIf(after(';', ',', parse.TDo, parse.TThen, parse.TElse, parse.TRepeat), "an empty statement or field")
		case parse.TFunction:
			inSignature = true
		case '(':
			isCall := !inSignature && after(parse.TIdent, parse.TString, ')', ']', '}')
			refuseIf(isCall && strings.Contains(gap, "\n"), "a line break before the parenthesis of a call")
			parentheses++
			refuseIf(parentheses > maxParentheses, "nesting over 40 parentheses")
		case ')':
			parentheses--
			if inSignature { // a block starts
				token.Type, inSignature = parse.TDo, false
			}
		}
		previous = token.Type
	}
}

// checkNode checks a statement or an expression whose children are not yet reduced.
func checkNode(node any, depth int) {
	switch n := node.(type) {
	case *ast.GotoStmt, *ast.LabelStmt:
		refuse("goto")
	case *ast.FuncCallStmt:
		refuseIf(n.Expr.(*ast.FuncCallExpr).AdjustRet, "a statement in parentheses")
	case *ast.AssignStmt:
		depth += len(n.Lhs)
	case *ast.ArithmeticOpExpr:
		checkOperand(n.Lhs)
	case *ast.RelationalOpExpr:
		checkOperand(n.Lhs)
	case *ast.AttrGetExpr:
		checkOperand(n.Object)
		checkOperand(n.Key)
	case *ast.TableExpr:
		for _, field := range n.Fields {
			checkOperand(field.Key)
		}
	}
	if e, ok := node.(ast.Expr); ok {
		// Lua gives all constant zeros of a function the sign of the first.
		value, ok := constant(e)
		refuseIf(ok && value == 0 && 1/value < 0, "the constant -0")
	}
	refuseIf(depth > maxTreeDepth, "nesting over 150 blocks or operators")
}

// checkOperand refuses an operand that Lua reduces to a variable, which it may then read after the
// next operand. See checkUnchanged.
func checkOperand(e ast.Expr) {
	if e, ok := e.(*ast.LogicalOpExpr); ok && isAlways(e.Lhs, e.Operator == "and") {
		_, variable := e.Rhs.(*ast.IdentExpr)
		refuseIf(variable, "an operand such as (true and x)")
		checkOperand(e.Rhs)
	}
}

// constant returns the number that Lua's compiler computes for e, if there is one.
func constant(e ast.Expr) (value float64, ok bool) {
	switch e := e.(type) {
	case *ast.NumberExpr:
		return parseNumber(e.Value)
	case *ast.UnaryMinusOpExpr:
		value, ok = constant(e.Expr)
		return -value, ok
	case *ast.LogicalOpExpr:
		value, ok = constant(e.Rhs)
		return value, ok && isAlways(e.Lhs, e.Operator == "and")
	case *ast.ArithmeticOpExpr:
		left, known := constant(e.Lhs)
		if right, ok := constant(e.Rhs); ok && known {
			return compute(e.Operator, left, right), true
		}
	}
	return 0, false
}

// isAlways reports whether Lua's compiler knows that the condition e has the given outcome.
func isAlways(e ast.Expr, outcome bool) bool {
	switch e := e.(type) {
	case *ast.NilExpr, *ast.FalseExpr:
		return !outcome
	case *ast.TrueExpr, *ast.StringExpr:
		return outcome
	case *ast.UnaryNotOpExpr:
		return isAlways(e.Expr, !outcome)
	case *ast.LogicalOpExpr:
		return isAlways(e.Rhs, outcome) && ((e.Operator == "or") == outcome || isAlways(e.Lhs, outcome))
	}
	_, ok := constant(e)
	return ok && outcome
}

// checkFunction checks a compiled function and the functions in it.
func checkFunction(p *lua.FunctionProto) {
	refuseIf(len(p.DbgUpvalues) > 60, "a function with over 60 upvalues")
	refuseIf(len(p.Code) >= 1<<17, "a function of over 131,071 instructions") // a jump would overflow
	// Lua declares its own arg after the parameters.
	isParameter := slices.ContainsFunc(p.DbgLocals[:p.NumParameters], func(v *lua.DbgLocalInfo) bool { return v.Name == "arg" })
	refuseIf(p.IsVarArg != 0 && (isParameter || slices.Contains(p.DbgUpvalues, "arg")), "the name arg in a function with variable arguments")
	for _, inner := range p.FunctionPrototypes {
		checkFunction(inner)
	}
}
