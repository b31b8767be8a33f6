package lineage

import (
	"encoding/json"
	"slices"
	"strings"
)

// History holds the events of RocksDB's LOG files. A job may span several files.
type History struct {
	Inputs map[uint64][]uint64 // the input tables of each output; none for a flush
	jobs   map[uint64][]uint64 // the input tables of each job since the last open
	// HasOpen is set if the files go back to an open of the database. An open deletes the obsolete
	// tables, so earlier compactions do not matter.
	HasOpen bool
}

// NewHistory returns an empty History.
func NewHistory() *History {
	return &History{Inputs: map[uint64][]uint64{}, jobs: map[uint64][]uint64{}}
}

// Read adds the events of the next LOG file.
func (h *History) Read(log string) {
	for line := range strings.Lines(log) {
		if strings.Contains(line, "Recovering from manifest file") {
			h.HasOpen = true
			clear(h.jobs)
		}
		var event struct {
			Event      string
			Job        uint64
			FileNumber uint64   `json:"file_number"`
			L0         []uint64 `json:"files_L0"`
			L1         []uint64 `json:"files_L1"`
			L2         []uint64 `json:"files_L2"`
			L3         []uint64 `json:"files_L3"`
			L4         []uint64 `json:"files_L4"`
			L5         []uint64 `json:"files_L5"`
			L6         []uint64 `json:"files_L6"`
		}
		_, text, _ := strings.Cut(line, "EVENT_LOG_v1 ")
		// The table properties at the end of an event are not always valid JSON.
		if head, _, ok := strings.Cut(text, `, "file_size"`); ok {
			text = head + "}"
		}
		if json.Unmarshal([]byte(text), &event) != nil {
			continue
		}
		switch event.Event {
		case "compaction_started":
			h.jobs[event.Job] = slices.Concat(event.L0, event.L1, event.L2, event.L3, event.L4, event.L5, event.L6)
		case "table_file_creation":
			h.Inputs[event.FileNumber] = h.jobs[event.Job]
		}
	}
}
