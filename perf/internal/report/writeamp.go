package report

// AmpRow is one line of the write amplification table. It describes a run after one of its write
// steps.
type AmpRow struct {
	Engine string
	Name   string // engine/policy
	Step   string // "load", "overwrite", "overwrite-zipfian"
	Writes Amplification
	Levels []int64 // bytes written by compactions, by level
	Space  Space
	Runs   RunCount
	PerGet float64 // tables consulted per get
	Reads  float64 // block reads per get
}

// AmpRows builds the rows of the write amplification table from the runs of writeamp.
func AmpRows(runs []Run) []AmpRow {
	var rows []AmpRow
	for _, run := range runs {
		for i, p := range run.Phases {
			if p.Settled == nil {
				continue
			}
			row := AmpRow{
				Engine: run.Config.Engine, Name: run.Name, Step: p.Workload, Writes: *p.Settled,
				Space: p.Space, Runs: p.Runs,
			}
			if row.Step == "fillrandom" {
				row.Step = "load"
			}
			for _, w := range row.Writes.Rows {
				if w.Cause == "compaction" && w.Level >= 0 {
					for len(row.Levels) <= w.Level {
						row.Levels = append(row.Levels, 0)
					}
					row.Levels[w.Level] += w.Bytes
				}
			}
			if i+1 < len(run.Phases) {
				next := run.Phases[i+1].Reads
				row.PerGet = perGet(next.TablesProbed, next.Gets)
				row.Reads = perGet(next.BlockReads, next.Gets)
			}
			rows = append(rows, row)
		}
	}
	return rows
}

func perGet(n, gets int64) float64 {
	if gets == 0 {
		return 0
	}
	return float64(n) / float64(gets)
}
