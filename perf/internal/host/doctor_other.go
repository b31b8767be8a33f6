//go:build !linux

package host

func kernelRelease() string { return "" }

func clockSource() string { return "" }

func openFileLimit() (int64, bool) { return 0, false }

func checkDevice(string) []Check { return nil }
