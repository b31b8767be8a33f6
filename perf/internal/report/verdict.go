package report

import (
	"fmt"
	"math"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// targetRatio is the goal for Cambium's write amplification, as a fraction of a peer's at the same
// or lower space amplification.
const targetRatio = 0.9

// Verdict compares a peer's result for one step of writeamp with Cambium's best policy. The best
// policy is the one with the lowest write amplification among those that use no more space than the
// peer. Values are rounded to two decimals, as printed, before they are compared.
type Verdict struct {
	Peer      string  `json:"peer"`   // engine/policy
	Step      string  `json:"step"`   // "load", "overwrite"
	Moment    string  `json:"moment"` // when Space was taken: "settled" or "peak"
	Factor    float64 `json:"factor"`
	Space     float64 `json:"space"`         // disk space per live byte
	Own       string  `json:"own,omitempty"` // Cambium's best policy; "" if all use more space
	OwnFactor float64 `json:"own_factor,omitempty"`
	OwnSpace  float64 `json:"own_space,omitempty"`
	Ratio     float64 `json:"ratio,omitempty"` // OwnFactor / Factor
	Met       bool    `json:"met"`             // Ratio is at most 0.9
}

// Verdicts compares each peer in the runs of writeamp with Cambium's policies. It returns two
// verdicts for each peer and step: one for the settled space and one for the peak space.
func Verdicts(runs []Run) []Verdict {
	var own, peers []AmpRow
	for _, row := range AmpRows(runs) {
		if row.Engine == workload.Cambium {
			own = append(own, row)
		} else {
			peers = append(peers, row)
		}
	}
	if own == nil {
		return nil
	}
	var out []Verdict
	for _, peer := range peers {
		for _, moment := range []string{"settled", "peak"} {
			out = append(out, verdictOn(peer, own, moment))
		}
	}
	return out
}

func verdictOn(peer AmpRow, own []AmpRow, moment string) Verdict {
	v := Verdict{Peer: peer.Name, Step: peer.Step, Moment: moment, Factor: rounded(peer.Writes.Factor), Space: peer.spaceAt(moment)}
	for _, row := range own {
		factor, space := rounded(row.Writes.Factor), row.spaceAt(moment)
		if row.Step != peer.Step || space > v.Space || (v.Own != "" && factor >= v.OwnFactor) {
			continue
		}
		v.Own, v.OwnFactor, v.OwnSpace = row.Name, factor, space
	}
	if v.Own != "" && v.Factor > 0 {
		v.Ratio = rounded(v.OwnFactor / v.Factor)
		v.Met = v.Ratio <= targetRatio
	}
	return v
}

// spaceAt returns the disk space per live byte, either "settled" or at the "peak".
func (r AmpRow) spaceAt(moment string) float64 {
	bytes := r.Space.End
	if moment == "peak" {
		bytes = r.Space.Peak
	}
	return rounded(float64(bytes) / max(1, float64(r.Space.Live)))
}

func rounded(f float64) float64 { return math.Round(f*100) / 100 }

// Verdicts prints the comparison with each peer.
func (t *Text) Verdicts(verdicts []Verdict) {
	if len(verdicts) == 0 {
		return
	}
	g := cli.NewGrid(0)
	g.Row("", "step", "space at", "space", "write amp", "best policy", "space", "write amp", "ratio", "met")
	last, step := "", ""
	for _, v := range verdicts {
		name, which := v.Peer, v.Step
		if name == last {
			name = ""
			if which == step {
				which = ""
			}
		}
		last, step = v.Peer, v.Step
		row := []any{name, which, v.Moment, twoDecimals(v.Space), twoDecimals(v.Factor)}
		switch {
		case v.Own == "":
			row = append(row, "none", "-", "-", "-", "no")
		case v.Met:
			row = append(row, v.Own, twoDecimals(v.OwnSpace), twoDecimals(v.OwnFactor), twoDecimals(v.Ratio), "yes")
		default:
			row = append(row, v.Own, twoDecimals(v.OwnSpace), twoDecimals(v.OwnFactor), twoDecimals(v.Ratio), "no")
		}
		g.Row(row...)
	}
	t.Table("Comparison with each peer",
		fmt.Sprintf("Cambium's policy with the lowest write amplification at no more space; the target ratio is at most %.2f", targetRatio), g)
	met := 0
	for _, v := range verdicts {
		if v.Met {
			met++
		}
	}
	t.Printf("\ntarget met in %d of %d comparisons\n", met, len(verdicts))
}
