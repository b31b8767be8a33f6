package engine

import (
	"encoding/json"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// maxInfoLogBytes limits the part of one of RocksDB's LOG files that a repair reads.
const maxInfoLogBytes = 256 << 20

// readLoggedLineages completes the lineages of RocksDB's tables from the events in its LOG files.
func (r *repairer) readLoggedLineages() error {
	history := compactionHistory{inputs: map[uint64][]uint64{}, jobs: map[uint64][]uint64{}}
	// A crash lets RocksDB reuse a file number, so later files take precedence.
	old := slices.DeleteFunc(slices.Clone(r.dir.Names), func(name string) bool { return !strings.HasPrefix(name, "LOG.old.") })
	for _, name := range append(old, filename.Base(filename.InfoLog, 0)) {
		text, err := vfs.ReadFile(r.db.fs, filename.Join(r.db.dir, name), maxInfoLogBytes)
		if err != nil && !errors.Is(err, fs.ErrPermission) && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		history.read(string(text))
	}
	inputs := history.inputs
	// If an input was itself the output of a compaction, the inputs of that compaction are
	// obsolete. Only the first table that descends from them lists them.
	seen := map[uint64]bool{}
	for _, t := range r.tables {
		if !t.foreign {
			continue
		}
		logged := false
		t.lineage.inputs, logged = inputs[t.Num]
		t.unknownInputs = t.unknownInputs && !(logged && history.hasOpen)
		var visit func(nums []uint64)
		visit = func(nums []uint64) {
			for _, num := range nums {
				if !seen[num] {
					seen[num] = true
					t.lineage.obsolete = append(t.lineage.obsolete, inputs[num]...)
					visit(inputs[num])
				}
			}
		}
		visit(t.lineage.inputs)
	}
	return nil
}

// compactionHistory holds the events of RocksDB's LOG files. A job may span several files.
type compactionHistory struct {
	inputs map[uint64][]uint64 // the input tables of each output; none for a flush
	jobs   map[uint64][]uint64 // the input tables of each job since the last open
	// hasOpen is set if the files go back to an open of the database. An open deletes the obsolete
	// tables, so earlier compactions do not matter.
	hasOpen bool
}

// read adds the events of the next LOG file.
func (h *compactionHistory) read(log string) {
	for line := range strings.Lines(log) {
		if strings.Contains(line, "Recovering from manifest file") {
			h.hasOpen = true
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
			h.inputs[event.FileNumber] = h.jobs[event.Job]
		}
	}
}
