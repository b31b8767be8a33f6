// Package results maintains the generated Markdown files in docs/results.
//
// A file consists of a preamble and one section for each measurement. A section records the
// command, the build and the machine. Repeating a measurement replaces its section.
//
//	origin := results.NewOrigin([]string{"make", "soak"}, dir, time.Now())
//	err := results.WriteSection(path, preamble, title, origin.Section(title, output))
//
// Calls of WriteSection for the same file must not run concurrently.
package results

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// Origin records when, how and where a measurement was made. Its JSON keys are part of kvbench's
// report format.
type Origin struct {
	Time    time.Time `json:"time"`
	Command []string  `json:"command,omitempty"`
	Build   Build     `json:"build"`
	Machine Machine   `json:"machine"`
}

// Build identifies the binary that made a measurement.
type Build struct {
	Go       string `json:"go"`
	Cgo      bool   `json:"cgo"`
	Revision string `json:"revision,omitempty"`
	Modified bool   `json:"modified,omitempty"` // the work tree had uncommitted changes
}

// Machine describes the machine on which a measurement was made.
type Machine struct {
	OS         string `json:"os"`
	Arch       string `json:"arch"`
	CPUs       int    `json:"cpus"` // GOMAXPROCS
	CPU        string `json:"cpu,omitempty"`
	FileSystem string `json:"file_system"`
}

// NewOrigin describes a measurement that the current process makes in dir. The directory need not
// exist yet.
func NewOrigin(command []string, dir string, now time.Time) Origin {
	o := Origin{
		Time:    now.UTC().Truncate(time.Second),
		Command: command,
		Build:   Build{Go: runtime.Version(), Cgo: sysinfo.Cgo},
		Machine: Machine{OS: runtime.GOOS, Arch: runtime.GOARCH, CPUs: runtime.GOMAXPROCS(0), CPU: sysinfo.CPUModel()},
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		o.Build.Revision, o.Build.Modified = cli.Revision(info)
	}
	o.Machine.FileSystem, _, _ = sysinfo.FileSystem(sysinfo.ExistingParent(dir))
	return o
}

// Section returns a Markdown section that consists of a heading, the origin, and output in a code
// block.
func (o Origin) Section(title, output string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "## %s\n\n    %s\n\n", title, strings.Join(o.Command, " "))
	commit := o.Build.Revision[:min(12, len(o.Build.Revision))]
	if commit == "" {
		commit = "unknown"
	} else if o.Build.Modified {
		commit += " (modified)"
	}
	m := o.Machine
	fmt.Fprintf(&b, "%s, commit %s, %s, %s/%s, %d CPUs", o.Time.Format("2006-01-02"), commit, o.Build.Go, m.OS, m.Arch, m.CPUs)
	if m.CPU != "" {
		b.WriteString(" (" + m.CPU + ")")
	}
	fmt.Fprintf(&b, ", %s\n\n```\n%s\n```\n", m.FileSystem, strings.Trim(output, "\n"))
	return b.String()
}

// WriteSection stores section, which must start with the heading "## title", in the Markdown file
// at path. It replaces the section with that title, or appends the section if there is none. If the
// file does not exist, WriteSection creates it and starts it with preamble. The file is replaced by
// a rename, so readers see either the old or the new content.
func WriteSection(path, preamble, title, section string) error {
	text, err := os.ReadFile(path)
	if os.IsNotExist(err) {
		text, err = []byte(preamble), nil
	}
	if err != nil {
		return err
	}
	next := path + ".new"
	if err := os.WriteFile(next, []byte(putSection(string(text), title, section)), 0o666); err != nil {
		return err
	}
	return os.Rename(next, path)
}

// putSection replaces the section "## title" of text, or appends section if there is none.
func putSection(text, title, section string) string {
	heading := "\n## " + title + "\n"
	at := strings.Index(text, heading)
	if at < 0 {
		return strings.TrimRight(text, "\n") + "\n\n" + section
	}
	rest := ""
	if next := strings.Index(text[at+len(heading):], "\n## "); next >= 0 {
		rest = text[at+len(heading)+next:]
	}
	return text[:at+1] + section + rest
}
