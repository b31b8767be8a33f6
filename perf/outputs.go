package perf

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/cambiumdb/cambium/perf/internal/report"
)

// outputs holds the files to which a command writes its report. They are created before the
// measurement starts, so that an invalid path fails early.
type outputs struct {
	writers []func(r *report.Report) error
	files   []*os.File
}

func (c *Command) createOutputs() (*outputs, error) {
	if c.Profile != "" {
		if err := os.MkdirAll(c.Profile, 0o777); err != nil {
			return nil, fmt.Errorf("--profile: %w", err)
		}
	}
	o := &outputs{}
	for _, f := range []struct {
		flag, path string
		write      func(r *report.Report, w io.Writer) error
	}{
		{"--json", c.JSON, (*report.Report).WriteJSON},
		{"--benchstat", c.Benchstat, (*report.Report).WriteBenchstat},
		{"--html", c.HTML, (*report.Report).WriteHTML},
		{"--svg", c.SVG, (*report.Report).WriteSVG},
	} {
		if f.path == "" {
			continue
		}
		out := c.Stdout
		if f.path != "-" {
			created, err := os.Create(f.path)
			if err != nil {
				return nil, errors.Join(fmt.Errorf("%s: %w", f.flag, err), o.close())
			}
			o.files = append(o.files, created)
			out = created
		}
		o.writers = append(o.writers, func(r *report.Report) error {
			if err := f.write(r, out); err != nil {
				return fmt.Errorf("%s: %w", f.flag, err)
			}
			return nil
		})
	}
	return o, nil
}

// profilePrefix returns the value of child.Task.Profile for the named measurement.
func (c *Command) profilePrefix(name string) string {
	if c.Profile == "" {
		return ""
	}
	return filepath.Join(c.Profile, name)
}

func (o *outputs) write(r *report.Report) error {
	var all error
	for _, w := range o.writers {
		all = errors.Join(all, w(r))
	}
	return all
}

func (o *outputs) close() error {
	var all error
	for _, f := range o.files {
		all = errors.Join(all, f.Close())
	}
	return all
}
