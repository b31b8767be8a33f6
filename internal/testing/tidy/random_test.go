package tidy

import (
	"fmt"
	"go/ast"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	// harness matches the packages that exist only for tests.
	harness = regexp.MustCompile(`(^|/)(testing/|testenv$|fuzz$|\w+test$)`)
	// random matches the names that produce random values, and seeded the reproducible ones.
	random = regexp.MustCompile(`^((math/rand|crypto/rand|testing/quick)\.|hash/maphash\.(MakeSeed|Hash)$)`)
	seeded = regexp.MustCompile(`^math/rand\.(New\w*|Rand|Source|Source64|PCG|ChaCha8|Zipf)$`)
)

// qualifiedName returns a text such as "math/rand.Int" if node is a name in an imported package,
// and "" otherwise. It omits the suffix "/v2".
func qualifiedName(f *source, node ast.Node) string {
	selector, ok := node.(*ast.SelectorExpr)
	if !ok {
		return ""
	}
	for i, imported := range f.imports() {
		imported = strings.TrimSuffix(imported, "/v2")
		local := path.Base(imported)
		if alias := f.ast.Imports[i].Name; alias != nil {
			local = alias.Name
		}
		if pkg, ok := selector.X.(*ast.Ident); ok && pkg.Name == local {
			return imported + "." + selector.Sel.Name
		}
	}
	return ""
}

// setsSeed reports whether node creates a generator, or assigns to a name that ends in "seed".
func setsSeed(f *source, node ast.Node) bool {
	var target ast.Expr
	switch n := node.(type) {
	case *ast.CallExpr:
		return seeded.MatchString(qualifiedName(f, n.Fun))
	case *ast.AssignStmt:
		target = n.Lhs[0]
	case *ast.ValueSpec:
		target = n.Names[0]
	case *ast.KeyValueExpr:
		target = n.Key
	default:
		return false
	}
	return strings.HasSuffix(strings.ToLower(types.ExprString(target)), "seed")
}

// unseededRandomness describes the random values of a test or a harness that another run cannot
// reproduce. Package rapid is allowed, because it prints its seed.
func unseededRandomness(f *source) (problems []string) {
	if !f.test && !harness.MatchString(f.pkg) {
		return nil
	}
	ast.PreorderStack(f.ast, nil, func(node ast.Node, parents []ast.Node) bool {
		name := qualifiedName(f, node)
		bad := random.MatchString(name) && !seeded.MatchString(name)
		if name == "time.Now" || name == "os.Getpid" {
			bad = slices.ContainsFunc(parents, func(parent ast.Node) bool { return setsSeed(f, parent) })
		}
		if bad {
			problems = append(problems, fmt.Sprintf("%s: %s differs in every run: seed a generator with a constant or with testenv.Seeds",
				f.at(node.Pos()), name))
		}
		return true
	})
	return problems
}

func TestRandomness(t *testing.T) {
	for _, f := range repository(t) {
		report(t, unseededRandomness(f))
	}
}

func TestRandomnessRule(t *testing.T) {
	for _, c := range []struct {
		file, imports, code string
		problems            int
	}{
		{"x/x.go", `"math/rand/v2"`, "rand.IntN(3)", 0},
		{"x/testing/sim/x.go", `"math/rand/v2"`, "rand.IntN(3)", 1},
		{"x/x_test.go", `"math/rand/v2"`, "rand.N[int](3)", 1},
		{"x/x_test.go", `"math/rand/v2"`, "var r *rand.Rand = rand.New(rand.NewPCG(1, 2))", 0},
		{"x/x_test.go", `"math/rand"`, "f := rand.Intn", 1},
		{"x/x_test.go", `secure "crypto/rand"`, "secure.Read(b)", 1},
		{"x/x_test.go", `"testing/quick"`, "quick.Check(f, nil)", 1},
		{"x/x_test.go", `"hash/maphash"`, "maphash.MakeSeed()", 1},
		{"x/x_test.go", `"math/rand"; "time"`, "rand.New(rand.NewSource(time.Now().Unix()))", 1},
		{"x/x_test.go", `"time"`, "o.Seed = time.Now().Unix()", 1},
		{"x/x_test.go", `"time"`, "var seed = time.Now().Unix()", 1},
		{"x/x_test.go", `"os"`, "run(Options{Seed: os.Getpid()})", 1},
		{"x/x_test.go", `"time"`, "run(Options{Seed: 1, Start: time.Now()})", 0},
	} {
		f, err := parse(c.file, fmt.Appendf(nil, "package x\nimport (%s)\nfunc f() { %s }\n", c.imports, c.code))
		require.NoError(t, err)
		require.Len(t, unseededRandomness(f), c.problems, "%s: %s", c.file, c.code)
	}
}
