package scenario

import (
	"fmt"

	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Measurement is one run of a scenario. Most scenarios consist of a single measurement.
type Measurement struct {
	Scenario, Label, Dir string
	Config               workload.Config
	Stage                int
	Continues            bool // continues in the directory of the previous measurement
}

// Measurements returns the measurements that make up the named scenario under cfg, in order.
func Measurements(scenario string, cfg workload.Config) []Measurement {
	one := Measurement{Scenario: scenario, Label: scenario, Dir: scenario, Config: cfg}
	var all []Measurement
	switch scenario {
	case "large-values":
		for _, size := range largeSizes {
			a := one
			a.Label += " " + size.String()
			a.Dir += "-" + size.String()
			a.Config.ValueSize = size
			a.Config.Keys = max(10, cfg.LiveBytes()/int64(size))
			a.Config.Ops, a.Config.Duration = 0, 0
			all = append(all, a)
		}
	case "policy-switch":
		for i, policy := range policyStages {
			a := one
			a.Label += fmt.Sprintf(" %d", i+1)
			a.Config.Compaction = policy
			a.Stage, a.Continues = i, i > 0
			a.Config.Duration = 0
			all = append(all, a)
		}
	default:
		all = append(all, one)
	}
	return all
}
