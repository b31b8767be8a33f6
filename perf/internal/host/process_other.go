//go:build !linux

package host

func readIO() (c IOCounts, ok bool) { return c, false }

// ReadDevice returns zero counters on this system.
func ReadDevice(string) DeviceReads { return DeviceReads{} }

// ResetPeakRSS does nothing on this system.
func ResetPeakRSS() {}

func peakRSS() int64 { return 0 }
