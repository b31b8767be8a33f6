// Package scenario implements the stress scenarios of "kvbench scenario", such as TTL churn, a
// queue and a write burst. A scenario verifies the engine's results and reports findings, most of
// which have a target.
//
//	found, err := scenario.Find("queue")
//	run, err := found[0].Run(ctx, &bench, dir, scenario.Params{Idle: time.Minute})
//
// Some scenarios consist of several runs, which Measurements lists. As in package runner, a process
// should execute only one run at a time.
package scenario
