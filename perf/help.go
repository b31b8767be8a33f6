package perf

import (
	"github.com/cambiumdb/cambium/perf/internal/scorecard"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// HelpEntry is the name and one-line description of a workload or scorecard row.
type HelpEntry struct{ Name, About string }

// WorkloadHelp describes the workloads that Command.RunWorkloads accepts.
func WorkloadHelp() []HelpEntry { return describe(workload.All()) }

// YCSBHelp describes the workloads that Command.YCSB accepts.
func YCSBHelp() []HelpEntry { return describe(workload.YCSB()) }

// ScorecardHelp describes the rows that Command.Scorecard accepts, with their targets.
func ScorecardHelp() (entries []HelpEntry) {
	for _, r := range scorecard.Rows() {
		entries = append(entries, HelpEntry{r.Name, r.Help()})
	}
	return entries
}

func describe(workloads []*workload.Workload) (entries []HelpEntry) {
	for _, w := range workloads {
		entries = append(entries, HelpEntry{w.Name, w.About})
	}
	return entries
}
