package cluster

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// ScenarioDefaults returns a Command with the default settings of a scenario.
func ScenarioDefaults(scenario string) Command {
	c := Command{Config: DefaultConfig(), SVG: scenario + ".svg"}
	cfg := &c.Config
	cfg.Scenario = scenario
	cfg.Nodes = 3
	cfg.Memory = 256 << 20
	cfg.Keys = 1_000_000
	cfg.ValueSize = 1000
	cfg.Clients = 256
	cfg.Duration = 15 * time.Second
	if scenario == upkeep {
		c.KeyCounts = []int64{cfg.Keys / 4, cfg.Keys}
		cfg.Compressible = 1
		cfg.Rate = 300
	}
	return c
}

// ScenarioSteps returns the names of the steps of a scenario in order, or nil if it is unknown.
func ScenarioSteps(scenario string) (names []string) {
	switch scenario {
	case mission:
		for _, s := range missionSteps {
			names = append(names, s.name)
		}
	case upkeep:
		for _, e := range upkeepEvents {
			names = append(names, e.name)
		}
	}
	return names
}

// selects reports whether the scenario should run a step.
func (c Config) selects(step string) bool { return len(c.Steps) == 0 || slices.Contains(c.Steps, step) }

// validateScenario returns a usage error if Scenario contradicts another field.
func (c Config) validateScenario() error {
	steps := ScenarioSteps(c.Scenario)
	switch {
	case c.Partition && c.Scenario != upkeep:
		return cli.Usagef("--partition needs --scenario %s", upkeep)
	case c.Scenario == "":
		return nil
	case steps == nil:
		return cli.Usagef("--scenario %q is unknown: want %s or %s", c.Scenario, mission, upkeep)
	case len(c.Endpoints)+len(c.Chaos) > 0 || c.HotKey || c.Consistency != "quorum":
		return cli.Usagef("--scenario starts its own cluster, and has its own events and levels: " +
			"use it without --endpoint, --chaos, --hot-key and --consistency")
	case c.Scenario == upkeep && (c.Nodes != 3 || c.Rounds != 1 || len(c.Peers)+c.Zones > 0):
		return cli.Usagef("--scenario %s runs once, on three nodes: use it without --start, --runs, --peer and --zones", upkeep)
	case c.Nodes < 3:
		return cli.Usagef("--scenario stops one server, which needs --start 3 or more")
	case c.Rate == maxRate, c.Rate == halfRate && c.Scenario == upkeep:
		return cli.Usagef("--scenario runs on a fixed schedule: want a number of operations per second for --rate")
	case c.Keys < 3*int64(c.Clients):
		return cli.Usagef("--keys %d: --scenario needs at least three keys for each of the %d clients", c.Keys, c.Clients)
	}
	for _, name := range c.Steps {
		if !slices.Contains(steps, name) {
			return cli.Usagef("--phases: the scenario has no step %q: want some of %s", name, strings.Join(steps, ", "))
		}
	}
	return nil
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
