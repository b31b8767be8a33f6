package tidy

import (
	"fmt"
	"go/ast"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// defaultDialers depend on proxy variables, and those of gRPC also on TXT records.
var defaultDialers = []string{
	"grpc.NewClient", "grpc.Dial", "grpc.DialContext", "http.DefaultClient", "http.DefaultTransport", "http.Get", "http.Post",
}

func defaultDials(f *source) (problems []string) {
	if f.test || f.pkg == "distrib/internal/base/dial" {
		return nil
	}
	for n := range ast.Preorder(f.ast) {
		if s, ok := n.(*ast.SelectorExpr); ok {
			if pkg, ok := s.X.(*ast.Ident); ok && slices.Contains(defaultDialers, pkg.Name+"."+s.Sel.Name) {
				problems = append(problems, fmt.Sprintf("%s uses %s.%s: use package dial, api.Dial or a new http.Transport", f.at(s.Pos()), pkg, s.Sel))
			}
		}
	}
	return problems
}

func TestOneWayToDial(t *testing.T) {
	for _, f := range repository(t) {
		report(t, defaultDials(f))
	}
	f, err := parse("cmd/x.go", []byte("package x\nvar c, err = grpc.NewClient(addr)"))
	require.NoError(t, err)
	require.Len(t, defaultDials(f), 1)
}
