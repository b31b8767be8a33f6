// Package fake provides an in-memory engine with injectable faults, for tests of the benchmark
// itself.
//
//	b := runner.Bench{Open: fake.NewEngine().Opener(), Config: fake.SmallConfig()}
//
// An Engine's methods are safe for concurrent use. Access its fields only while no run is active.
package fake
