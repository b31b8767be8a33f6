package tidy

import (
	"go/ast"
	"testing"
)

func TestBufconnIsWrapped(t *testing.T) {
	for _, f := range repository(t) {
		ast.Inspect(f.ast, func(node ast.Node) bool {
			if qualifiedName(f, node) == "google.golang.org/grpc/test/bufconn.Listen" {
				t.Errorf("%s: pass the listener to testenv.NewMemListener, because concurrent dials can crash the race detector", f.at(node.Pos()))
			}
			call, isCall := node.(*ast.CallExpr)
			return !isCall || qualifiedName(f, call.Fun) != module+"/internal/testing/testenv.NewMemListener"
		})
	}
}
