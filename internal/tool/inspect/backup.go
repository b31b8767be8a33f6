package inspect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/engine"
)

// Backup describes one backup.
type Backup struct {
	ID          int       `json:"id"`
	Time        time.Time `json:"time,omitzero"`
	Source      string    `json:"source"`
	DatabaseID  string    `json:"database_id"`
	Files       int       `json:"files"`
	Bytes       int64     `json:"bytes"`
	CopiedBytes int64     `json:"copied_bytes"`
	Problem     string    `json:"problem,omitempty"` // set if the catalog is damaged

	Families FamilyNames `json:"column_families,omitempty"`

	action string
}

// NewBackup converts the engine's description. action, if not empty, starts the line of text.
func NewBackup(action string, b engine.BackupInfo, families FamilyNames) *Backup {
	out := &Backup{
		ID:          b.ID,
		Time:        b.Time,
		Source:      b.Source,
		DatabaseID:  b.DatabaseID,
		Files:       b.Files,
		Bytes:       b.Bytes,
		CopiedBytes: b.CopiedBytes,
		Families:    families,
		action:      action,
	}
	if b.Err != nil {
		out.Problem = b.Err.Error()
	}
	return out
}

// WriteText writes one line, and then any column families.
func (b *Backup) WriteText(w io.Writer, s Style) {
	name := strings.TrimSpace(fmt.Sprintf("%s backup %d", b.action, b.ID))
	if b.Problem != "" {
		fmt.Fprintf(w, "%s: %s\n", name, s.problem(b.Problem))
		return
	}
	fmt.Fprintf(w, "%s of %s at %s: %d files, %s (the backup added %s)\n",
		name, b.Source, b.Time.Format(time.RFC3339), b.Files, formatSize(b.Bytes), formatSize(b.CopiedBytes))
	b.Families.WriteText(w, s)
}

// PrintBackups prints the result of engine.ListBackups as a list, and closes p. It then returns the
// errors of the damaged catalogs.
func PrintBackups(p *Printer, infos []engine.BackupInfo) error {
	if len(infos) == 0 && p.format == Text {
		fmt.Fprintln(p.w, "no backups")
	}
	p.BeginList("backups")
	var damage []error
	for _, info := range infos {
		damage = append(damage, info.Err)
		if err := p.Item(NewBackup("", info, nil)); err != nil {
			return p.Close(err)
		}
	}
	return errors.Join(p.Close(nil), errors.Join(damage...))
}

// PrunedBackups lists the IDs of the backups that were deleted.
type PrunedBackups struct {
	Deleted []int `json:"deleted"`
}

// WriteText writes one line per backup.
func (p *PrunedBackups) WriteText(w io.Writer, _ Style) {
	if len(p.Deleted) == 0 {
		fmt.Fprintln(w, "no backup was deleted")
	}
	for _, id := range p.Deleted {
		fmt.Fprintf(w, "deleted backup %d\n", id)
	}
}

// BackupCheck is the result of verifying backups.
type BackupCheck struct {
	OK       bool     `json:"ok"`
	Problems []string `json:"problems"`

	problems []error
}

// VerifyBackups verifies backup id in dir, or all backups if id is 0. An error means that the check
// could not be completed. Damage is listed in the report and returned by BackupCheck.Err.
func VerifyBackups(ctx context.Context, dir string, id int, opts *engine.Options) (*BackupCheck, error) {
	err := engine.VerifyBackup(ctx, dir, id, opts)
	c := &BackupCheck{OK: err == nil, Problems: []string{}}
	if joined, ok := err.(interface{ Unwrap() []error }); ok && errors.Is(err, engine.ErrCorruption) {
		c.problems = joined.Unwrap()
	} else if err != nil {
		return nil, err
	}
	for _, p := range c.problems {
		c.Problems = append(c.Problems, p.Error())
	}
	return c, nil
}

// Err returns nil if the backups are intact. Otherwise the error wraps every problem.
func (c *BackupCheck) Err() error { return (&Check{problems: c.problems}).Err() }

// WriteText writes a summary line and then one line per problem.
func (c *BackupCheck) WriteText(w io.Writer, s Style) {
	if c.OK {
		fmt.Fprintln(w, "ok: all checksums match")
		return
	}
	fmt.Fprintln(w, s.problem("DAMAGED"))
	for _, p := range c.Problems {
		fmt.Fprintf(w, "  %s\n", s.problem(p))
	}
}
