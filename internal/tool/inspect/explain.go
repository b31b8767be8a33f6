package inspect

import (
	"fmt"
	"io"

	"github.com/cambiumdb/cambium/engine"
)

// Explanation describes how the engine resolves a read of one key.
type Explanation struct {
	Key
	Seq    uint64 `json:"seq"` // sequence number of the read
	Found  bool   `json:"found"`
	Bytes  int    `json:"bytes"` // size of the value
	Answer string `json:"answer"`
	Steps  []Step `json:"steps"` // newest first
}

// Step describes one memtable or table that may contain the key.
type Step struct {
	Source            string `json:"source"`
	Filter            string `json:"filter,omitempty"`              // Bloom filter result, "no" or "maybe"
	Entry             string `json:"entry,omitempty"`               // newest visible entry for the key
	RangeTombstoneSeq uint64 `json:"range_tombstone_seq,omitempty"` // newest range tombstone that covers the key
	Decisive          bool   `json:"decisive"`                      // this step determines the result
}

// ExplainKey returns the result of f.Explain as a report.
func ExplainKey(f *engine.Family, key []byte) (*Explanation, error) {
	x, err := f.Explain(key)
	if err != nil {
		return nil, err
	}
	out := &Explanation{Key: NewKey(key), Seq: x.Seq, Found: x.Found, Bytes: x.Size, Answer: x.Answer, Steps: []Step{}}
	for _, s := range x.Steps {
		out.Steps = append(out.Steps, Step(s))
	}
	return out, nil
}

// WriteText writes one line per step and marks the decisive step with ">".
func (x *Explanation) WriteText(w io.Writer, s Style) {
	fmt.Fprintf(w, "%s: %s, read at sequence number %d\n", s.heading(s.Bytes(x.Key.Bytes())), x.Answer, x.Seq)
	g := s.newGrid(0, 1, 2, 3)
	g.Row("", "source", "filter", "newest entry")
	for _, step := range x.Steps {
		mark, entry := "", step.Entry
		if step.Decisive {
			mark = ">"
		}
		switch {
		case entry == "" && step.RangeTombstoneSeq != 0:
			entry = fmt.Sprintf("range tombstone #%d", step.RangeTombstoneSeq)
		case entry == "":
			entry = "-"
		case step.RangeTombstoneSeq != 0:
			entry += fmt.Sprintf(", covered by range tombstone #%d", step.RangeTombstoneSeq)
		}
		filter := step.Filter
		if filter == "" {
			filter = "-"
		}
		g.Row(mark, step.Source, filter, entry)
	}
	g.Print(w)
}
