package node

import (
	"fmt"
	"strings"

	"github.com/goccy/go-yaml"
	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
)

// parseYAML returns the settings in a configuration file, by key, and the file's syntax errors and
// unknown keys. It does not validate the values.
func parseYAML(name string, content []byte) (values map[string]rawValue, problems []error) {
	values = map[string]rawValue{}
	file, err := parser.ParseBytes(content, 0)
	if err != nil {
		return values, []error{fmt.Errorf("%s: invalid YAML: %s", name, strings.TrimSpace(yaml.FormatError(err, false, false)))}
	}
	r := yamlReader{name: name, values: values}
	for i, doc := range file.Docs {
		switch {
		case doc.Body == nil:
		case i > 0:
			r.errorf(doc.Body, "the file must contain only one YAML document")
		default:
			r.readMapping("", doc.Body)
		}
	}
	return values, r.problems
}

// yamlReader walks the syntax tree of a configuration file. Unlike a decoder, it keeps the line
// number of each setting.
type yamlReader struct {
	name     string
	values   map[string]rawValue
	problems []error
}

func (r *yamlReader) origin(n ast.Node) string {
	return fmt.Sprintf("%s:%d", r.name, n.GetToken().Position.Line)
}

func (r *yamlReader) errorf(at ast.Node, format string, args ...any) {
	r.problems = append(r.problems, fmt.Errorf("%s: %s", r.origin(at), fmt.Sprintf(format, args...)))
}

// readMapping reads the settings in n, whose keys all start with prefix.
func (r *yamlReader) readMapping(prefix string, n ast.Node) {
	var pairs []*ast.MappingValueNode
	switch n := n.(type) {
	case *ast.MappingNode:
		pairs = n.Values
	case *ast.MappingValueNode:
		pairs = []*ast.MappingValueNode{n}
	case *ast.NullNode, *ast.CommentGroupNode:
	default:
		subject := "the file"
		if prefix != "" {
			subject = strings.TrimSuffix(prefix, ".")
		}
		r.errorf(n, "%s must be a mapping of key: value pairs", subject)
	}
	for _, p := range pairs {
		key := prefix + p.Key.GetToken().Value
		switch s, ok := lookupSetting(key); {
		case ok:
			r.readValue(s, p)
		case isSettingGroup(key):
			r.readMapping(key+".", p.Value)
		default:
			r.errorf(p.Key, "%s: unknown setting; %s", key, suggestSetting(key))
		}
	}
}

// readValue records the value of s. It converts a YAML sequence to a comma-separated list.
func (r *yamlReader) readValue(s setting, p *ast.MappingValueNode) {
	text, ok := "", false
	if seq, isSeq := p.Value.(*ast.SequenceNode); isSeq && s.kind == "list" {
		var items []string
		ok = true
		for _, item := range seq.Values {
			itemText, isScalar := scalarText(item)
			items, ok = append(items, itemText), ok && isScalar
		}
		text = strings.Join(items, ",")
	} else {
		text, ok = scalarText(p.Value)
	}
	if !ok {
		r.errorf(p.Key, "%s must be a plain %s value", s.key, s.kind)
		return
	}
	r.values[s.key] = rawValue{text, r.origin(p.Key)}
}

// scalarText returns the text of n. It returns false if n is a collection, or has an anchor, alias
// or tag.
func scalarText(n ast.Node) (string, bool) {
	switch n := n.(type) {
	case *ast.NullNode:
		return "", true
	case *ast.StringNode:
		return n.Value, true
	case *ast.BoolNode, *ast.IntegerNode, *ast.FloatNode:
		return n.GetToken().Value, true
	}
	return "", false
}

func lookupSetting(key string) (setting, bool) {
	for _, s := range settings {
		if s.key == key {
			return s, true
		}
	}
	return setting{}, false
}

// isSettingGroup reports whether key has nested settings, as "tls" does.
func isSettingGroup(key string) bool {
	for _, s := range settings {
		if strings.HasPrefix(s.key, key+".") {
			return true
		}
	}
	return false
}

// suggestSetting returns advice for an unknown key: the most similar setting, if one is close.
func suggestSetting(key string) string {
	best, bestDistance := "", max(2, len(key)/3)+1
	for _, s := range settings {
		if d := editDistance(strings.ToLower(key), s.key); d < bestDistance {
			best, bestDistance = s.key, d
		}
	}
	if best == "" {
		return "run kvnode config init to list all settings"
	}
	return "did you mean " + best + "?"
}

// editDistance returns the Levenshtein distance between the bytes of a and b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := diagonal
			if a[i] != b[j] {
				cost++
			}
			diagonal = row[j+1]
			row[j+1] = min(cost, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}
