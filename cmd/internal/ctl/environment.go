package ctl

import (
	"os"
	"slices"
	"strings"
)

// environmentFlags lists the flags that default to an environment variable.
var environmentFlags = []string{"endpoint", "ca", "cert", "key", "namespace"}

func variableOf(flag string) string {
	return "CAMBIUM_" + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// readEnvironment sets the absent flags from their variables. It runs only when a command connects,
// so the variables cannot affect a command on local files.
//
// Commands on the whole cluster ignore CAMBIUM_NAMESPACE. It would hide keys from top, and would
// make namespace create and backup restore fail while the namespace does not exist.
func (c *connection) readEnvironment() error {
	for _, name := range environmentFlags {
		flag, variable := c.flags.Lookup(name), variableOf(name)
		value := os.Getenv(variable)
		if name == "endpoint" {
			value = joinLines(value)
		}
		switch {
		case value == "", name == "namespace" && !c.onKeys:
		case slices.Contains(c.inherited, variable), slices.Contains(c.overriding, "--"+name): // a second connection
		case flag.Changed:
			c.overriding = append(c.overriding, "--"+name)
		default:
			if err := flag.Value.Set(value); err != nil {
				return usagef("%s %q: %w", variable, value, err)
			}
			c.inherited = append(c.inherited, variable)
		}
	}
	return nil
}

// joinLines converts a list with newlines to a comma-separated one, because pflag reads only the
// first line of a list. It skips blank lines, and a line may end with a comma.
func joinLines(list string) string {
	var lines []string
	for _, line := range strings.FieldsFunc(list, func(r rune) bool { return r == '\n' || r == '\r' }) {
		if line = strings.Trim(line, ", \t"); line != "" {
			lines = append(lines, line)
		}
	}
	return strings.Join(lines, ",")
}

// source returns the name under which an error refers to the value of a flag.
func (c *connection) source(flag string) string {
	if variable := variableOf(flag); slices.Contains(c.inherited, variable) {
		return variable
	}
	return "--" + flag
}
