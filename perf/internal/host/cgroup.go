package host

import "github.com/cambiumdb/cambium/internal/tool/cli"

// Isolation records how a run was isolated from other runs.
type Isolation struct {
	Process bool   `json:"process"`         // the run had a separate process
	Cgroup  string `json:"cgroup"`          // "v1", "v2", or "" if there was no cgroup
	Limit   int64  `json:"limit,omitempty"` // memory limit in bytes, including page cache
	Peak    int64  `json:"peak,omitempty"`  // peak memory use of the cgroup; 0 if unknown
	Note    string `json:"note,omitempty"`  // the reason if there was no cgroup
}

// String returns a one-line description.
func (i Isolation) String() string {
	switch {
	case !i.Process:
		return "in the kvbench process"
	case i.Cgroup == "":
		return "separate process; no memory cgroup: " + i.Note
	case i.Peak > 0:
		return "separate process, memory cgroup (" + i.Cgroup + ") limited to " + cli.Bytes(i.Limit) +
			", peak use " + cli.Bytes(i.Peak) + ", page cache included"
	}
	return "separate process, memory cgroup (" + i.Cgroup + ") limited to " + cli.Bytes(i.Limit) + ", page cache included"
}
