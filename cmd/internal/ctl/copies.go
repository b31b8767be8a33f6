package ctl

import (
	"io"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// copyProgress describes a background copy that a node is running. See api.Copy.
type copyProgress struct {
	Node    string   `json:"node"`
	Kind    string   `json:"kind"`
	Done    uint64   `json:"bytes_done"`
	Total   uint64   `json:"bytes_total,omitempty"` // an estimate, or 0 if there is none yet
	Rate    float64  `json:"bytes_per_second"`
	Seconds *float64 `json:"seconds_left,omitempty"` // nil if there is no estimate
}

func copyProgressOf(m *api.Copy) copyProgress {
	c := copyProgress{Node: m.GetNode(), Kind: m.GetKind(), Done: m.GetBytesDone(), Total: m.GetBytesTotal(), Rate: m.GetBytesPerSecond()}
	if c.Rate > 0 {
		c.Seconds = new(m.GetSecondsLeft())
	}
	return c
}

func (c copyProgress) bytesText() string {
	if c.Total == 0 {
		return cli.Bytes(int64(c.Done))
	}
	return cli.Bytes(int64(c.Done)) + " of " + cli.Bytes(int64(c.Total))
}

func (c copyProgress) rateText() string { return cli.Bytes(int64(c.Rate)) + "/s" }

func (c copyProgress) timeLeftText() string {
	const longest = 1e9 // in seconds; a nearly stalled copy must not overflow time.Duration
	if c.Seconds == nil {
		return "-"
	}
	return time.Duration(min(*c.Seconds, longest) * float64(time.Second)).Round(time.Second).String()
}

func writeCopies(w io.Writer, copies []copyProgress) {
	rows := [][]string{{"node", "copy", "done", "rate", "time left"}}
	for _, c := range copies {
		rows = append(rows, []string{c.Node, c.Kind, c.bytesText(), c.rateText(), c.timeLeftText()})
	}
	cli.PrintRows(w, rows)
}
