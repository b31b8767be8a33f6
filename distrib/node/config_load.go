package node

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// AddFlags adds --config and one flag for each setting to f. Pass f to LoadConfig after parsing.
func AddFlags(f *pflag.FlagSet) {
	f.String("config", "", "YAML configuration file; flags and environment variables override it")
	for _, s := range settings {
		flag := f.VarPF(&flagValue{setting: s}, s.flagName(), "", s.help)
		flag.DefValue = s.defaultValue
		if s.kind == "bool" {
			flag.NoOptDefVal = "true"
		}
	}
}

// flagValue is a pflag.Value that validates a flag and keeps its text for LoadConfig. The values of
// a repeated list flag accumulate.
type flagValue struct {
	setting setting
	text    string
}

func (v *flagValue) String() string { return v.text }
func (v *flagValue) Type() string   { return v.setting.kind }
func (v *flagValue) Set(text string) error {
	if v.setting.kind == "list" && v.text != "" {
		text = v.text + "," + text
	}
	v.text = text
	return v.setting.set(new(Config), text)
}

// rawValue is the unparsed value of a setting.
type rawValue struct {
	text   string
	origin string // defaultOrigin, FILE:LINE, CAMBIUM_KEY or --key
}

const defaultOrigin = "default"

// LoadConfig builds a Config the way kvnode does. Flags override environment variables, which
// override the YAML file named by --config or CAMBIUM_CONFIG, which overrides the defaults. environ
// has the format of os.Environ.
//
// A setting has the same name in all three sources. For example, tls.ca is the flag --tls-ca, the
// variable CAMBIUM_TLS_CA, and the key ca under tls in the file.
//
// The error lists every invalid setting with its source and its valid range. LoadConfig does not
// read the certificates. The Logger of the result writes text to standard error, at the level that
// log.level selects.
func LoadConfig(flags *pflag.FlagSet, environ []string) (Config, error) {
	env := map[string]string{}
	for _, e := range environ {
		name, text, _ := strings.Cut(e, "=")
		env[name] = text
	}
	file := env["CAMBIUM_CONFIG"]
	if f := flags.Lookup("config"); f != nil && f.Changed {
		file = f.Value.String()
	}
	values := map[string]rawValue{}
	var problems []error
	if file != "" {
		content, err := os.ReadFile(file)
		if err != nil {
			return Config{}, core.InvalidConfig(fmt.Errorf("read configuration file: %w", err))
		}
		values, problems = parseYAML(file, content)
	}
	for _, s := range settings {
		if text, ok := env[s.envName()]; ok {
			values[s.key] = rawValue{text, s.envName()}
		}
		if f := flags.Lookup(s.flagName()); f != nil && f.Changed {
			values[s.key] = rawValue{f.Value.String(), "--" + s.flagName()}
		}
	}
	c, more := buildConfig(values)
	if problems = append(problems, more...); len(problems) > 0 {
		return Config{}, core.InvalidConfig(errors.Join(problems...))
	}
	c.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: c.logLevel}))
	return c, nil
}

// buildConfig parses values into a Config, with defaults for the missing settings, and returns all
// the problems that it finds.
func buildConfig(values map[string]rawValue) (c Config, problems []error) {
	c.origins = map[string]string{}
	for _, s := range settings {
		v, ok := values[s.key]
		if ok {
			c.origins[s.key] = v.origin
		} else {
			v = rawValue{s.defaultValue, defaultOrigin}
		}
		if err := s.set(&c, v.text); err != nil {
			problems = append(problems, fmt.Errorf("%s: %s is %q: %w", v.origin, s.key, v.text, err))
		}
	}
	if len(problems) == 0 {
		problems = c.checkConsistency()
	}
	return c, problems
}
