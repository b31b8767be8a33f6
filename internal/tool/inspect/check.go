package inspect

import (
	"context"
	"fmt"
	"io"

	"github.com/cambiumdb/cambium/engine"
)

// Check is the result of checking a database for corruption.
type Check struct {
	OK           bool          `json:"ok"`
	Tables       int           `json:"tables"`
	Blobs        int           `json:"blob_files"`
	Entries      uint64        `json:"entries"` // entries in tables
	Bytes        int64         `json:"bytes"`   // bytes read
	Replayed     int           `json:"replayed_entries"`
	Problems     []string      `json:"problems"`
	DroppedTails []DroppedTail `json:"dropped_tails,omitempty"`
	Families     FamilyNames   `json:"column_families,omitempty"`

	problems []error
}

// CheckDir checks the database in dir without modifying it. If progress is not nil, CheckDir calls
// it after each file. An error means that the check could not be completed. Problems that the check
// finds are listed in the report and returned by Check.Err.
func CheckDir(ctx context.Context, dir string, opts *engine.Options, progress func(file string, done, total int)) (*Check, error) {
	r, err := engine.CheckWith(ctx, dir, opts, progress)
	if err != nil {
		return nil, err
	}
	for _, t := range r.DroppedTails {
		if err := t.Err(); err != nil {
			r.Problems = append(r.Problems, err)
		}
	}
	out := &Check{
		OK: len(r.Problems) == 0, Tables: r.Tables, Blobs: r.Blobs, Entries: r.Entries, Bytes: r.Bytes,
		Replayed: r.ReplayedEntries, Problems: []string{}, problems: r.Problems, DroppedTails: droppedTails(r.DroppedTails),
		Families: FamilyNamesOf(dir),
	}
	for _, p := range r.Problems {
		out.Problems = append(out.Problems, p.Error())
	}
	return out, nil
}

// Err returns nil if the check found no problems. Otherwise the error wraps every problem. A
// problem is either an engine.ErrCorruption or the error that prevented reading a file.
func (c *Check) Err() error {
	switch len(c.problems) {
	case 0:
		return nil
	case 1:
		return c.problems[0]
	}
	return &multiError{c.problems}
}

// multiError wraps several errors. Its message includes only the first.
type multiError struct{ all []error }

func (p *multiError) Error() string {
	return fmt.Sprintf("found %d problems, the first is: %v", len(p.all), p.all[0])
}

func (p *multiError) Unwrap() []error { return p.all }

// WriteText writes a summary line and then one line per problem and per dropped tail.
func (c *Check) WriteText(w io.Writer, s Style) {
	verdict := "ok"
	if !c.OK {
		verdict = s.problem("DAMAGED")
	}
	if !c.OK && c.Tables+c.Blobs == 0 {
		fmt.Fprintf(w, "%s: no table or blob file could be checked, so there may be more problems\n", verdict)
	} else {
		fmt.Fprintf(w, "%s: %d tables, %d blob files, %s read, %d entries in tables, %d entries in the WAL\n",
			verdict, c.Tables, c.Blobs, formatSize(c.Bytes), c.Entries, c.Replayed)
	}
	c.Families.WriteText(w, s)
	for _, p := range c.Problems {
		fmt.Fprintf(w, "  %s\n", s.problem(p))
	}
	for _, t := range c.DroppedTails {
		fmt.Fprintf(w, "  %s\n", engine.DroppedTail(t))
	}
}

// DroppedTail is an engine.DroppedTail with the field names of kvctl's JSON output.
type DroppedTail struct {
	File          string `json:"file"`
	Offset        int64  `json:"offset"`
	Bytes         int64  `json:"bytes"`
	Reason        string `json:"reason"`
	IntactRecords int    `json:"intact_records"`
	KeptAs        string `json:"kept_as,omitempty"`
	Unfinished    bool   `json:"unfinished,omitempty"`
}

func droppedTails(tails []engine.DroppedTail) (out []DroppedTail) {
	for _, t := range tails {
		out = append(out, DroppedTail(t))
	}
	return out
}
