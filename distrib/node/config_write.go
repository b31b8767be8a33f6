package node

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
)

// WriteConfigTemplate writes a YAML configuration file that describes every setting. The required
// settings have sample values. The others are commented out and show their defaults.
func WriteConfigTemplate(w io.Writer) error {
	var b yamlBuilder
	b.WriteString("# kvnode configuration. Flags and environment variables override this file.\n# For example, --tls-ca and CAMBIUM_TLS_CA override tls.ca.\n")
	for _, s := range settings {
		b.WriteString("\n")
		prefix, value := "#", s.defaultValue
		switch s.key {
		case "name":
			prefix, value = "", "n1"
		case "dir":
			prefix, value = "", "/var/lib/cambium"
		}
		indent, key := b.enterGroup(s.key, prefix)
		fmt.Fprintf(&b, "# %s%s\n%s%s%s: %s\n", indent, s.help, prefix, indent, key, yamlValue(s, value))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// WriteYAML writes every setting, including the defaults, as a file that LoadConfig can read. If
// origins is true, a comment after each value shows where LoadConfig found it: a flag, an
// environment variable, a line of a file, or "default".
func (c Config) WriteYAML(w io.Writer, origins bool) error {
	c = c.withDefaults()
	var b yamlBuilder
	for _, s := range settings {
		indent, key := b.enterGroup(s.key, "")
		line := fmt.Sprintf("%s%s: %s", indent, key, yamlValue(s, s.get(&c)))
		if origins {
			line = fmt.Sprintf("%-38s # %s", line, cmp.Or(c.origins[s.key], defaultOrigin))
		}
		b.WriteString(line + "\n")
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// yamlBuilder builds a configuration file.
type yamlBuilder struct {
	strings.Builder
	group string // group of the previous setting
}

// enterGroup writes the header of key's group, after prefix, unless the previous setting was in the
// same group. It returns the indentation and the name with which to write the setting.
func (b *yamlBuilder) enterGroup(key, prefix string) (indent, name string) {
	group, name, nested := strings.Cut(key, ".")
	if !nested {
		b.group = ""
		return "", key
	}
	if b.group != group {
		fmt.Fprintf(b, "%s%s:\n", prefix, group)
		b.group = group
	}
	return "  ", name
}

// yamlValue formats a value of s as YAML.
func yamlValue(s setting, value string) string {
	if s.kind == "list" {
		var items []string
		for item := range strings.SplitSeq(value, ",") {
			if item != "" {
				items = append(items, yamlScalar(item))
			}
		}
		return "[" + strings.Join(items, ", ") + "]"
	}
	return yamlScalar(value)
}

var unquotedScalar = regexp.MustCompile(`^[A-Za-z0-9/][A-Za-z0-9./:_-]*$`)

// yamlScalar quotes text unless it is safe without quotes.
func yamlScalar(text string) string {
	if unquotedScalar.MatchString(text) && !strings.HasSuffix(text, ":") && !strings.EqualFold(text, "null") {
		return text
	}
	return strconv.Quote(text)
}
