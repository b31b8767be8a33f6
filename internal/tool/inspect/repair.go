package inspect

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	"github.com/cambiumdb/cambium/engine"
)

// Repair is the result of repairing a database.
type Repair struct {
	Damaged  bool        `json:"damaged"`
	DryRun   bool        `json:"dry_run"`
	Problems []string    `json:"problems"`
	Moved    []string    `json:"moved"` // files moved to the subdirectory lost
	Ranges   []LostRange `json:"ranges"`
	SavedAs  string      `json:"saved_as,omitempty"`
}

// LostRange is a range of keys that damage may have affected. Start is inclusive and End is
// exclusive, and nil is unbounded.
type LostRange struct {
	// Family is the name of the column family, or empty if the range applies to all of them.
	Family string `json:"column_family,omitempty"`
	Start  *Key   `json:"start"`
	End    *Key   `json:"end"`
	File   string `json:"file"`
	Reason string `json:"reason"`
}

// NewRepair converts the engine's report.
func NewRepair(r *engine.RepairReport, dryRun bool) *Repair {
	out := &Repair{
		Damaged: len(r.Problems) > 0, DryRun: dryRun, SavedAs: r.SavedAs,
		Problems: append([]string{}, r.Problems...), Moved: append([]string{}, r.Moved...), Ranges: []LostRange{},
	}
	bound := func(b []byte) *Key {
		if b == nil {
			return nil
		}
		k := NewKey(b)
		return &k
	}
	for _, l := range r.Ranges {
		out.Ranges = append(out.Ranges, LostRange{Family: l.Family, Start: bound(l.Start), End: bound(l.End), File: l.File, Reason: l.Reason})
	}
	return out
}

// WriteText writes the problems, the moved files, and one line per range.
func (r *Repair) WriteText(w io.Writer, s Style) {
	if !r.Damaged {
		fmt.Fprintln(w, "ok: the database is intact, and nothing was changed")
		return
	}
	verdict, moved := "repaired:", "moved"
	if r.DryRun {
		verdict, moved = s.problem("DAMAGED")+" (dry run, nothing was changed):", "would move"
	}
	fmt.Fprintln(w, verdict)
	for _, p := range r.Problems {
		fmt.Fprintf(w, "  %s\n", p)
	}
	if len(r.Moved) > 0 {
		fmt.Fprintf(w, "%s to lost/: %s\n", moved, strings.Join(r.Moved, " "))
	}
	if len(r.Ranges) == 0 {
		fmt.Fprintln(w, "no key is affected")
	} else {
		fmt.Fprintln(w, s.problem("keys in these ranges may be missing, have older values or have reappeared:"))
	}
	for _, l := range r.Ranges {
		keys := l.text(s)
		if l.Family != "" && l.Family != engine.DefaultFamily {
			keys += fmt.Sprintf(" in column family %q", l.Family)
		}
		fmt.Fprintf(w, "  %s  (%s: %s)\n", keys, l.File, l.Reason)
	}
	if r.SavedAs != "" {
		fmt.Fprintf(w, "this report is saved as %s\n", r.SavedAs)
	}
}

// text formats the range in interval notation. A bound that ends in a zero byte is shown without
// it, and with the other kind of bracket.
func (l LostRange) text(s Style) string {
	if l.Start == nil && l.End == nil {
		return "all keys"
	}
	from, to := "[first key", "last key]"
	if l.Start != nil {
		from = "[" + s.Bytes(l.Start.Bytes())
		if key, ok := bytes.CutSuffix(l.Start.Bytes(), []byte{0}); ok {
			from = "(" + s.Bytes(key)
		}
	}
	if l.End != nil {
		to = s.Bytes(l.End.Bytes()) + ")"
		if key, ok := bytes.CutSuffix(l.End.Bytes(), []byte{0}); ok {
			if l.Start != nil && bytes.Equal(key, l.Start.Bytes()) {
				return "key " + s.Bytes(key)
			}
			to = s.Bytes(key) + "]"
		}
	}
	return from + " .. " + to
}
