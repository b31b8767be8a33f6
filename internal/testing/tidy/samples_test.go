package tidy

import (
	"go/ast"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// wireDeclarations lists, by package of the cluster, the declarations whose constants, fields
// or elements the package sends to other nodes.
var wireDeclarations = map[string]string{
	"gossip": "core.NodeState",
	"meta": `core.Topology core.Member core.Change core.Stage core.Reaping core.HandOff core.Revocation core.Namespace
		core.BackupInfo core.Restore ring.Floor`,
	"register": `register.RequestKind register.Kind register.Condition register.Outcome register.Verdict register.Request register.Reply
		register.Operation register.Result register.Decision register.State register.Value register.Ballot register.HistoryEntry`,
	"transport": `transport.kind transport.wireErrors core.Sync core.Content core.Source core.AcceptorQuery core.AcceptorStatus
		core.ReserveRequest core.Reservation core.MergeRequest core.ReadRequest core.ReadReply core.RangeHashesRequest core.RangeHash
		core.KeysRequest core.KeyRange core.KeyFilter core.Page core.PageEntry core.MergePageRequest core.ClockReply distrib.Value`,
}

// notSent lists the names that need no sample.
var notSent = []string{"register.Earliest", "register.Latest", "register.Held", "register.Resolves", "transport.decodeThen", "meta.decodeCacheFile"}

// TestWireSamples checks that the frozen_test.go of each package names all of its decoders, and all
// members of its wireDeclarations.
func TestWireSamples(t *testing.T) {
	members, sampled := map[string][]string{}, map[string]bool{}
	for _, f := range repository(t) {
		switch {
		case !strings.HasPrefix(f.pkg, "distrib"):
		case !f.test:
			addMembers(members, f)
		case path.Base(f.name) == "frozen_test.go":
			for node := range ast.Preorder(f.ast) {
				if id, ok := node.(*ast.Ident); ok {
					sampled[path.Base(f.pkg)+"."+id.Name] = true
				}
			}
		}
	}
	for pkg, declarations := range wireDeclarations {
		names := members[pkg]
		for declaration := range strings.FieldsSeq(declarations) {
			require.NotEmpty(t, members[declaration], declaration)
			names = append(names, members[declaration]...)
		}
		for _, name := range names {
			if !sampled[pkg+"."+name] && !slices.Contains(notSent, pkg+"."+name) {
				t.Errorf("%s/frozen_test.go has no sample with %s; add one", pkg, name)
			}
		}
	}
}

var decoderName = regexp.MustCompile(`^[dD]ecode`)

// addMembers adds the decoders of f under the key "package", and the members of its other
// declarations under "package.Name".
func addMembers(members map[string][]string, f *source) {
	pkg := path.Base(f.pkg)
	for _, decl := range f.ast.Decls {
		if fn, ok := decl.(*ast.FuncDecl); ok {
			if fn.Recv == nil && decoderName.MatchString(fn.Name.Name) {
				members[pkg] = append(members[pkg], fn.Name.Name)
			}
			continue
		}
		owner := "" // a constant without a value has the type of the previous one
		add := func(names ...*ast.Ident) {
			for _, name := range names {
				members[pkg+"."+owner] = append(members[pkg+"."+owner], name.Name)
			}
		}
		for node := range ast.Preorder(decl) {
			switch node := node.(type) {
			case *ast.TypeSpec:
				owner = node.Name.Name
			case *ast.Field:
				if len(node.Names) > 0 && node.Names[0].IsExported() {
					add(node.Names...)
				}
			case *ast.ValueSpec:
				if typ, ok := node.Type.(*ast.Ident); ok {
					owner = typ.Name
				} else if len(node.Values) > 0 {
					owner = node.Names[0].Name
					continue
				}
				add(node.Names...)
			case *ast.CompositeLit:
				for _, element := range node.Elts {
					if selector, ok := element.(*ast.SelectorExpr); ok {
						add(selector.Sel)
					}
				}
			}
		}
	}
}
