//go:build !linux

package perf

func kernelRelease() string { return "" }

func clockSource() string { return "" }

func openFileLimit() (int64, bool) { return 0, false }

func probeDevice(string) []Check { return nil }
